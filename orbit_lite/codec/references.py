"""Which types a declaration refers to, and which missing files could have them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import betterproto.lib.google.protobuf as pb

from orbit_lite.codec.binary import decode
from orbit_lite.codec.declarations import get

#: Follows the name of a type in the error that names its missing file.
IN_MISSING_FILE: Final = "it is in an imported file that is missing"


def written_types(descriptor: Any) -> list[str]:
    """Return the types of a message's fields, of an extension, or of a method's request and reply, as written."""
    written = []
    if isinstance(descriptor, pb.DescriptorProto):
        written = [get(field, "type_name", "") for field in get(descriptor, "field", ())]
    elif isinstance(descriptor, pb.FieldDescriptorProto):
        written = [get(descriptor, "type_name", "")]
    elif isinstance(descriptor, pb.MethodDescriptorProto):
        written = [get(descriptor, "input_type", ""), get(descriptor, "output_type", "")]
    return [type_name for type_name in written if type_name]


def possible_files(type_name: str, imports: tuple[str, ...], present: Mapping[str, bytes]) -> list[str]:
    """Return the missing files from which a file may take a type. Descriptors do not say which import has it.

    Args:
        imports: the file's imports. It may also use what these import publicly.
        present: the serialized descriptor of each file that is not missing, by name.
    """
    visible = list(dict.fromkeys(imports))
    for name in visible:  # the list grows meanwhile
        if name in present:
            imported = decode(pb.FileDescriptorProto, present[name])
            public = get(imported, "public_dependency", ())
            passed_on = (other for place, other in enumerate(get(imported, "dependency", ())) if place in public)
            visible += [other for other in passed_on if other not in visible]
    is_googles = type_name.startswith("google.protobuf.")
    return [name for name in visible if name not in present and name.startswith("google/protobuf/") == is_googles]
