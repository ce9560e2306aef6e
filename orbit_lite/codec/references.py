"""Which types the declarations of a `DescriptorPool` refer to, and which missing file has such a type."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec._json.tables import WELL_KNOWN
from orbit_lite.codec.binary import decode
from orbit_lite.codec.declarations import get
from orbit_lite.codec.errors import SymbolNotFound
from orbit_lite.errors import quote

if TYPE_CHECKING:
    from orbit_lite.codec.descriptors import DescriptorPool, ProtoFile, Symbol

#: Follows the name of the type in the error of `check_not_missing`.
IN_MISSING_FILE: Final = "it is in an imported file that is missing"


def check_types(pool: DescriptorPool, name: str) -> None:
    """Raise SymbolNotFound unless the pool has every type that a method or a message needs, however deeply nested."""
    seen = {name}
    waiting = [name]
    while waiting:
        name = waiting.pop()
        for needed in _types_of(pool, name, pool.symbol(name)):
            if needed not in seen and needed not in WELL_KNOWN and needed != "google.protobuf.NullValue":
                seen.add(needed)
                waiting.append(needed)


def check_not_missing(pool: DescriptorPool, name: str) -> None:
    """Raise SymbolNotFound if a file takes the type `name`, which the pool lacks, from an import that it lacks, too.

    Descriptors do not say which import has a type. So the error names each missing one that could have it.
    """
    if not pool.missing:
        return
    is_googles = name.startswith("google.protobuf.")
    for referrer, symbol in (pool._symbols | pool._extensions).items():
        if name in _types_of(pool, referrer, symbol):
            missing = _missing_imports(pool, symbol.file)
            if files := [repr(quote(file)) for file in missing if file.startswith("google/protobuf/") == is_googles]:
                raise SymbolNotFound(f"no file here declares {quote(name)!r}: {IN_MISSING_FILE}, {' or '.join(files)}")


def _types_of(pool: DescriptorPool, name: str, symbol: Symbol) -> Iterator[str]:
    """Yield the full names of the types of a message's fields, of an extension, or of a method's request and reply."""
    descriptor = symbol.descriptor
    written = []
    if isinstance(descriptor, pb.DescriptorProto):
        written = [get(field, "type_name", "") for field in get(descriptor, "field", ())]
    elif isinstance(descriptor, pb.FieldDescriptorProto):
        written = [get(descriptor, "type_name", "")]
    elif isinstance(descriptor, pb.MethodDescriptorProto):
        written = [get(descriptor, "input_type", ""), get(descriptor, "output_type", "")]
    return (pool.resolve(name, type_name) for type_name in written if type_name)


def _missing_imports(pool: DescriptorPool, file: ProtoFile) -> list[str]:
    """Return the missing files whose types `file` may use: its imports, and what these import publicly."""
    visible = list(dict.fromkeys(file.dependencies))
    for name in visible:  # the list grows meanwhile
        if (imported := pool._files.get(name)) is not None:
            public = get(decode(pb.FileDescriptorProto, imported.serialized), "public_dependency", ())
            passed_on = (other for place, other in enumerate(imported.dependencies) if place in public)
            visible += [other for other in passed_on if other not in visible]
    return [name for name in visible if name not in pool._files]
