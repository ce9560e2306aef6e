"""Names that a module offers, but imports only on first use."""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Mapping

from orbit_lite._compat.relocated import old_places, places_of
from orbit_lite._left_out import LEFT_OUT, is_left_out, refusal


def offer(path: str, homes: Mapping[str, str] | None = None) -> None:
    """Let a module export names that it imports only on first use, and add them to its `__all__`.

    Call this at the module's end. It installs a module-level `__getattr__`, which also resolves two more kinds of
    names:

    - Names that the module had in earlier releases, and that have since moved elsewhere.
    - For a package, its submodules, even those that have moved. So `package.submodule` works without its own import.

    In the wheel of the network layer, `__all__` omits the names that need the full install.

    Args:
        path: the module's `__name__`.
        homes: maps a module's path to the names to import from it, as one string such as "Foo Bar". Type checkers need
            the same imports under `if TYPE_CHECKING:`.
    """
    namespace = vars(sys.modules[path])
    places = places_of(homes or {}) | old_places(path)
    missing = {name for name, (home, _) in places.items() if is_left_out(home)} if LEFT_OUT else set()

    def load(name: str) -> object:
        if name in missing:
            raise refusal(f"{path}.{name}")
        if name in places:
            home, name_there = places[name]
            value = namespace[name] = getattr(importlib.import_module(home), name_there)
            return value
        may_be_module = "__path__" in namespace and name.isidentifier() and not name.startswith("__")
        if may_be_module and importlib.util.find_spec(f"{path}.{name}"):
            return importlib.import_module(f"{path}.{name}")
        raise AttributeError(f"module {path!r} has no attribute {name!r}")

    namespace["__getattr__"] = load
    if places:
        namespace["__all__"] = sorted({*namespace.get("__all__", ()), *places} - missing)
    if homes:
        namespace["__dir__"] = namespace["__all__"].copy
