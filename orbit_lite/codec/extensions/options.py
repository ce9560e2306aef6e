"""Find the options of a generated class. Custom options are extensions of the message that `options_of` returns.

    rules = validate.field.get(options_of(Order, "number"))

Generated modules contain no options. The first request reads them from the descriptors.binpb of the generated package.
"""

from __future__ import annotations

import copyreg
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import PurePath
from typing import Any, overload

import betterproto
import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.binary import decode, encode
from orbit_lite.codec.declarations import get
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.errors import DescriptorError, SymbolNotFound
from orbit_lite.codec.extensions.extension import Extension
from orbit_lite.codec.generated import ServiceBase
from orbit_lite.codec.plan import plan_of
from orbit_lite.errors import quote

#: The class of a descriptor → the class of its options.
_OPTIONS: Mapping[type, type[betterproto.Message]] = {
    pb.DescriptorProto: pb.MessageOptions,
    pb.FieldDescriptorProto: pb.FieldOptions,
    pb.OneofDescriptorProto: pb.OneofOptions,
    pb.EnumDescriptorProto: pb.EnumOptions,
    pb.EnumValueDescriptorProto: pb.EnumValueOptions,
    pb.ServiceDescriptorProto: pb.ServiceOptions,
    pb.MethodDescriptorProto: pb.MethodOptions,
}


def _reduce(options: betterproto.Message) -> tuple[Any, ...]:
    return decode, (type(options), encode(options))


for _cls in _OPTIONS.values():
    copyreg.pickle(_cls, _reduce)  # betterproto's own parser misreads a custom option that is a group


# Enums go first: mypy lets an enum of the default style pass for any class.
@overload
def options_of(cls: type[int]) -> pb.EnumOptions: ...
@overload
def options_of(cls: type[int], name: str) -> pb.EnumValueOptions: ...
@overload
def options_of(cls: type[betterproto.Message]) -> pb.MessageOptions: ...
@overload
def options_of(cls: type[betterproto.Message], name: str) -> pb.FieldOptions: ...
@overload
def options_of(cls: type[betterproto.Message], *, oneof: str) -> pb.OneofOptions: ...
@overload
def options_of(cls: type[ServiceBase]) -> pb.ServiceOptions: ...
@overload
def options_of(cls: type[ServiceBase], name: str) -> pb.MethodOptions: ...
@overload
def options_of(cls: Extension[Any, Any]) -> pb.FieldOptions: ...
def options_of(cls: Any, name: str | None = None, *, oneof: str | None = None) -> betterproto.Message:
    """Return a copy of the options of a message, enum or service, or of one of its fields, oneofs, values or methods.

    Args:
        cls: a generated message, enum or base class of a service, or a subclass of one; or an extension.
        name: the field, value or method, by its name in Python or else in the .proto file.
        oneof: a oneof of the message, by its name in the .proto file.

    Raises:
        TypeError: `cls` is no such class, or `name` and `oneof` are passed together or for an extension.
        SymbolNotFound: the class has no such name, or descriptors.binpb does not describe the class.
        DescriptorError: the generated package has no descriptors.binpb.
    """
    if isinstance(cls, Extension):
        if name is not None or oneof is not None:
            raise TypeError("options_of takes no name and no oneof for an extension")
        return _options_in(_descriptor_of(cls._hint.__module__, cls._full_name))
    generated = _generated_base_of(cls)
    descriptor = _descriptor_of(generated.__module__, _full_name_of(generated))
    if name is not None and oneof is not None:
        raise TypeError("options_of takes a name or a oneof, but not both")
    if name is not None:
        descriptor = _part_of(generated, descriptor, name)
    elif oneof is not None:
        if oneof not in (oneofs := _oneofs_of(descriptor)):
            raise SymbolNotFound(f"{generated.__name__} has no oneof {quote(oneof)!r}")
        descriptor = oneofs[oneof]
    return _options_in(descriptor)


def _options_in(descriptor: Any) -> betterproto.Message:
    options = get(descriptor, "options", None)
    return decode(_OPTIONS[type(descriptor)], b"" if options is None else encode(options))


def _generated_base_of(cls: type[Any]) -> type[Any]:
    """Return the generated class that `cls` is or derives from. Raises TypeError if there is none."""
    for base in getattr(cls, "__mro__", ()):
        if "_full_name" in vars(base) or ServiceBase in base.__bases__:
            return base  # type: ignore[no-any-return]  # a class
    wanted = (
        "the class of a message, an enum or a service's Base that `orbit-lite generate` has written, or an extension"
    )
    raise TypeError(f"options_of takes {wanted}, and got {quote(repr(cls))}")


def _descriptor_of(module_name: str, full_name: str) -> Any:
    """Return the descriptor of a declaration in a generated module. Raises SymbolNotFound and DescriptorError."""
    symbol = _pool_of(module_name).find(full_name)
    if symbol is None:
        raise SymbolNotFound(
            f"the descriptors.binpb of {module_name} does not describe {full_name}. "
            "Generate the package again, and pass all .proto files of its output folder to one command"
        )
    return symbol.descriptor


def _oneofs_of(descriptor: Any) -> dict[str, pb.OneofDescriptorProto]:
    """Return the oneofs of a message by their names. An enum or a service has no oneofs."""
    is_message = isinstance(descriptor, pb.DescriptorProto)
    return {oneof.name: oneof for oneof in descriptor.oneof_decl} if is_message else {}


def _full_name_of(generated: type[Any]) -> str:
    if not issubclass(generated, ServiceBase):
        return str(generated._full_name)
    for path in _routes_of(generated):
        return path.split("/")[1]
    raise SymbolNotFound(f"{generated.__name__} has no methods, so it does not know the name of its service")


def _routes_of(service: Any) -> Mapping[str, Any]:
    routes: Mapping[str, Any] = service().__mapping__()
    return routes


def _part_of(generated: Any, descriptor: Any, name: str) -> Any:
    """Return the descriptor of the message field, enum value or service method called `name`.

    Raises SymbolNotFound if there is none.

    Args:
        generated: the generated class of the message, enum or service.
        descriptor: the descriptor of that class.
    """
    if isinstance(descriptor, pb.DescriptorProto):
        kind = "field"
        proto_names = {field.name: field.proto_name for field in plan_of(generated).fields}
    elif isinstance(descriptor, pb.EnumDescriptorProto):
        kind = "value"
        proto_names = generated._proto_names
    else:
        kind = "method"
        proto_names = {
            handler.func.__name__.removeprefix("__rpc_"): path.rpartition("/")[2]
            for path, handler in _routes_of(generated).items()
        }
    for part in get(descriptor, kind, ()):
        if get(part, "name", "") == proto_names.get(name, name):
            return part
    advice = f"; for the oneof, pass oneof={name!r}" if name in _oneofs_of(descriptor) else ""
    raise SymbolNotFound(f"{generated.__name__} has no {kind} {quote(name)!r}{advice}")


@cache
def _pool_of(module_name: str) -> DescriptorPool:
    """Load the descriptors.binpb of the generated package that contains a module. Raises DescriptorError."""
    return _pool_from(descriptor_set_of(module_name))


def descriptor_set_of(module_name: str) -> bytes:
    """Return the descriptors.binpb of the generated package that contains a module. Raises DescriptorError."""
    module: Any = sys.modules[module_name]
    # The root is the module, a package around it, or the folder on `sys.path`. A loader also reads from a zip file.
    for folder in PurePath(module.__file__).parents[: module_name.count(".") + 2]:
        with suppress(OSError):
            return bytes(module.__loader__.get_data(str(folder / "descriptors.binpb")))
    raise DescriptorError(f"the package of {module_name} has no descriptors.binpb; ship that file with its modules")


@cache
def _pool_from(descriptor_set: bytes) -> DescriptorPool:
    """Return a pool with the files of a descriptor set. The cache lets all modules of a package share one pool."""
    pool = DescriptorPool()
    pool.add_set(descriptor_set)
    return pool
