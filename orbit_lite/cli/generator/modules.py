"""Turn descriptors into the files of a Python package, with one module for each protobuf package."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import betterproto.lib.google.protobuf as pb

from orbit_lite.cli.generator import library, names
from orbit_lite.cli.generator.extensions import extension_object
from orbit_lite.cli.generator.messages import enum_class, message_class
from orbit_lite.cli.generator.schema import Schema
from orbit_lite.cli.generator.scope import Scope, block
from orbit_lite.cli.generator.services import service_classes
from orbit_lite.errors import quote

#: File beside the modules: a FileDescriptorSet with all files and their imports, for `reflection_services`.
DESCRIPTORS = "descriptors.binpb"

#: Shows that a module may be overwritten. Our modules contain this text, and so do those of betterproto's plugin.
GENERATED_NOTICE = "# This file has been @generated"

#: The lines of a header that turn off ruff's rules and the formatter. The first line leaves on the rules about such
#: comments themselves, which the second line names.
TOOL_COMMENTS = "# ruff: noqa\n# ruff: noqa: PGH004, RUF105\n# fmt: off\n"

#: The content of an __init__.py that only makes its folder a package. Some of ruff's rules fail even an empty file.
BARE_INIT = TOOL_COMMENTS.removesuffix("# fmt: off\n").encode()

_WRITERS: dict[type, Callable[[Scope, str, Any], str]] = {
    pb.EnumDescriptorProto: enum_class,
    pb.DescriptorProto: message_class,
    pb.ServiceDescriptorProto: service_classes,
    pb.FieldDescriptorProto: extension_object,
}


def files_of(
    descriptors: Sequence[bytes],
    sources: Sequence[str] = (),
    *,
    nullable: bool = False,
    standalone: bool = False,
    redact: Sequence[str] = (),
) -> dict[Path, bytes]:
    """Return the content of each generated file, by its path in the output folder.

    The arguments are passed to `Schema`, which describes them. Raises DecodeError and DescriptorError.
    """
    schema = Schema(descriptors, sources, nullable=nullable, standalone=standalone, redact=redact)
    files = {Path(DESCRIPTORS): schema.descriptor_set}
    for package in schema.packages.values():
        for folder in Path(*package.path).parents:
            files.setdefault(folder / "__init__.py", BARE_INIT)
        files[Path(*package.path, "__init__.py")] = _module(Scope(schema, package)).encode()
    return files


def sources_of(module: bytes) -> set[str]:
    """Return the names of the .proto files that a generated module lists in its header comment.

    The module may come from this generator or from betterproto's plugin.
    """
    found = re.search(r"^# sources:(.*(?:\n#   .*)*)", module.decode(errors="replace"), re.MULTILINE)
    return {name.strip() for name in re.split(r", |\n#", found[1])} - {""} if found else set()


def _module(scope: Scope) -> str:
    package = scope.package
    classes = [_aliases(scope)] if package.of_library else []
    for name, item in package.declarations.items():
        if name not in package.of_library:
            classes.append(_WRITERS[type(item)](scope, name, item))
    if unexecuted := sorted(scope.imports.keys() - scope.executed):
        lines = [f"{statement} as {scope.imports[statement]}" for statement in unexecuted]
        classes.insert(0, block(f"if {scope.module('typing')}.TYPE_CHECKING", lines))
    imports = sorted(f"{statement} as {scope.imports[statement]}" for statement in scope.executed)
    head = [f"{GENERATED_NOTICE} by orbit-lite. DO NOT EDIT!", *TOOL_COMMENTS.splitlines(), "# sources:"]
    head += [f"#   {quote(name, 1000)}" for name in package.files]
    head += ["", *(line for line in imports if line.startswith("import "))]
    # Packages may import each other, so each defines its own classes first.
    foot = [f"{line}  # noqa: E402" for line in imports if line.startswith("from ")]
    return "\n\n\n".join(["\n".join(head), *classes, "\n".join(foot)]).rstrip() + "\n"


def _aliases(scope: Scope) -> str:
    """Return the assignments by which a generated module re-exports classes that orbit_proto already has.

    These classes are not generated again. Each is assigned to the name that its generated class would have had.
    """
    package = scope.package
    home = scope.module(f"{library.PACKAGE}.{package.name}")
    lines = []
    for full_name, cls in package.classes.items():
        if full_name in package.of_library:
            lines.append(f"{cls} = {home}.{names.of_class(full_name.removeprefix(f'{package.name}.'))}")
    return "\n".join(lines)
