"""Names that a package offers, but imports only on first use."""

from __future__ import annotations

import importlib.util
import sys

from orbit_lite._base.exports import EXPORTS
from orbit_lite._base.lazy_imports import keep_own_imports_eager
from orbit_lite._base.left_out import LEFT_OUT, is_left_out, refusal


def offer(path: str) -> None:
    """Let a package import its exports and its submodules on their first use. `path` is the package's `__name__`.

    The exports are the names that the package imports under `if TYPE_CHECKING:`. After a change there, run
    `scripts/exports.py`, which copies them into `EXPORTS`.

    They are added to `__all__`. In the wheel of the network layer, it omits the names that need the full install.
    """
    keep_own_imports_eager()
    namespace = vars(sys.modules[path])
    homes = {name: home for home, names in EXPORTS.get(path, {}).items() for name in names.split()}
    missing = {name for name, home in homes.items() if is_left_out(home)} if LEFT_OUT else set()

    def load(name: str) -> object:
        if name in missing:
            raise refusal(f"{path}.{name}")
        if name in homes:
            value = namespace[name] = getattr(importlib.import_module(homes[name]), name)
            return value
        if name.isidentifier() and not name.startswith("__") and importlib.util.find_spec(f"{path}.{name}"):
            return importlib.import_module(f"{path}.{name}")
        raise AttributeError(f"module {path!r} has no attribute {name!r}")

    namespace["__getattr__"] = load
    if homes:
        namespace["__all__"] = sorted({*namespace.get("__all__", ()), *homes} - missing)
        namespace["__dir__"] = namespace["__all__"].copy
