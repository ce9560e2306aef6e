"""Take grpcio's place: under its module names, and among the installed distributions."""

from __future__ import annotations

import importlib
import re
import sys
from collections.abc import Callable, Iterator
from importlib.abc import Loader
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any, NoReturn

from orbit_lite.errors import ConfigurationError

#: The release of grpcio whose API this is.
VERSION = "1.86.1"
#: The local label in the version of the wheel that stands in for grpcio.
STAND_IN_LABEL = "orbit.lite"
_PACKAGE = "orbit_lite.grpcio"


def install() -> None:
    """Make `import grpc` give this package from now on. Calling it again does nothing.

    Raises ConfigurationError if grpcio is imported already, since the objects of both cannot be mixed.
    """
    package = sys.modules[_PACKAGE]
    if (present := sys.modules.get("grpc")) is package:
        return
    if present is not None:
        raise ConfigurationError(
            "grpcio is already imported: call orbit_lite.grpcio.install() before anything imports grpc, "
            "or start the program by `python -m orbit_lite.grpcio program.py`"
        )
    for name, module in list(sys.modules.items()):
        if name.startswith(_PACKAGE):
            sys.modules[re.sub(f"^{_PACKAGE}", "grpc", name)] = module
    for module in package, package.aio:
        vars(module)["__all__"] = _own_names(vars(module))
    sys.modules["grpc.experimental.aio"] = package.aio
    private_modules = package._private.make_modules()
    # Agents such as New Relic's patch a module when its import passes their own finder, which stands before this one.
    position = sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else 0
    sys.meta_path.insert(position, _Finder(private_modules))
    for name in private_modules:
        sys.modules.pop(name, None)
        importlib.import_module(name)
    package._private.observe_servers()


class _Finder(Loader):
    """An import finder that provides our stand-ins for grpcio's private modules, and the distribution `grpcio`."""

    def __init__(self, modules: dict[str, ModuleType]) -> None:
        self._modules = modules

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        if name not in self._modules:
            return None
        return ModuleSpec(name, self, is_package=any(other.startswith(f"{name}.") for other in self._modules))

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return self._modules[spec.name]

    def exec_module(self, module: ModuleType) -> None:
        """Do nothing: a stand-in module already has all its members when it is imported."""

    def find_distributions(self, context: Any = None) -> Iterator[Any]:
        """Make `importlib.metadata` report `grpcio` as installed, when that distribution is looked up by name.

        OpenTelemetry instruments gRPC calls only if it finds that distribution.
        """
        if getattr(context, "name", None) == "grpcio":
            library = sys.modules[type(context).__module__]  # importlib.metadata, or its backport
            installed = next(iter(library.MetadataPathFinder().find_distributions(context)), None)
            if installed is not None and str(installed.version).endswith(f"+{STAND_IN_LABEL}"):
                return  # the stand-in answers for itself
            files = {"METADATA": f"Metadata-Version: 2.1\nName: grpcio\nVersion: {VERSION}\n"}
            yield type("Grpcio", (library.Distribution,), {"read_text": files.get, "locate_file": str})()


def missing(feature: str) -> Callable[..., NoReturn]:
    """Return a placeholder for a grpcio feature that this package lacks. Calling it raises NotImplementedError."""

    def refuse(*_: object, **__: object) -> NoReturn:
        raise NotImplementedError(f"{_PACKAGE} has no {feature}: use grpcio for that")

    return refuse


def from_tools(name: str) -> Callable[[str], Any]:
    """Return a function that imports a .proto file at run time, such as `grpc.protos`.

    That function calls the function `name` of the package grpcio-tools. The package must be installed, as grpcio
    requires too.
    """
    return lambda protobuf_path: getattr(importlib.import_module("grpc_tools.protoc"), name)(protobuf_path)  # noqa: PLW0108


def _own_names(members: dict[str, Any]) -> list[str]:
    """Return the public names in a module's namespace whose values this package defines, and does not just import."""
    homes = {name: getattr(getattr(value, "func", value), "__module__", "") for name, value in members.items()}
    return sorted(name for name, home in homes.items() if home.startswith(_PACKAGE) and not name.startswith("_"))
