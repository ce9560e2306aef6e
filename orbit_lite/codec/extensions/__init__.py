"""Read, set and clear extensions. `orbit-lite generate` writes one `Extension` for each extension of a .proto file.

    gift_note.set(order, "Happy birthday")
    assert gift_note.get(order) == "Happy birthday"

A custom option is an extension of the message that `options_of` returns.
"""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.codec.extensions.extension import Extension as Extension
    from orbit_lite.codec.extensions.options import options_of as options_of

_lazy.offer(__name__)
