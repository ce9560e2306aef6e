"""Write the line of a generated module that creates the `Extension` object for a protobuf extension."""

from __future__ import annotations

import dataclasses

import betterproto.lib.google.protobuf as pb

from orbit_lite.cli.generator.messages import field_source
from orbit_lite.cli.generator.schema import is_in_betterproto
from orbit_lite.cli.generator.scope import Scope, listed
from orbit_lite.codec.descriptors import described


def extension_object(scope: Scope, full_name: str, field: pb.FieldDescriptorProto) -> str:
    """Return the Python source that assigns an `Extension` object to the extension's name in the module."""
    pool = scope.schema.pool
    outer = full_name.rpartition(".")[0]
    meta, type_name = described(pool, full_name, field)
    meta = dataclasses.replace(meta, proto_name=None, json_name=None)
    hint, arguments = field_source(scope, outer, field, (meta, type_name), attributes=())
    extended = pool.resolve(outer, field.extendee)
    cls = f"{scope.module('orbit_lite.codec.extensions')}.Extension"
    annotation = f"{cls}[{_extended_hint(scope, extended)}, {hint}]"
    declaration = listed(f"{scope.runtime}.field(", arguments)
    values = [repr(full_name), repr(extended), declaration, f"lambda: {hint}"]
    if scope.schema.nullable:
        values.append("nullable=True")
    source = listed(f"{scope.package.extensions[full_name]}: {annotation!r} = {cls}(", values)
    return "\n".join([source, *scope.docstring(full_name)]).rstrip()


def _extended_hint(scope: Scope, full_name: str) -> str:
    """Return the type annotation for the message that a protobuf extension extends.

    The generated module imports the classes in this annotation only for type checkers, not at run time.
    """
    classes = []
    if is_in_betterproto(full_name):  # `options_of` returns these classes
        module = scope.module("betterproto.lib.google.protobuf", for_checkers=True)
        classes.append(f"{module}.{full_name.rpartition('.')[2]}")
    if any(full_name in package.classes for package in scope.schema.packages.values()):
        classes.append(scope.type(full_name, for_checkers=True))
    return " | ".join(classes)
