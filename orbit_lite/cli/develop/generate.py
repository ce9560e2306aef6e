"""The command `generate`: turn .proto files into dataclasses and service stubs that use this library's base classes."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from orbit_lite._base.system.shell import expand_wildcards
from orbit_lite.cli.options import json_option
from orbit_lite.cli.output import print_json
from orbit_lite.cli.paths import UserPath
from orbit_lite.cli.problems import FAILED
from orbit_lite.cli.telling import warn


@click.command(short_help="Generate Python modules from .proto files.")
@click.argument("sources", metavar="FILE...", nargs=-1)
@click.option(
    "-I",
    "--proto-path",
    "include",
    multiple=True,
    default=["."],
    show_default=True,
    type=UserPath(exists=True, file_okay=False),
    metavar="PROTO_DIR",
    help="Folder in which to look up FILEs and imports; repeat for more.",
)
@click.option(
    "-o",
    "--out",
    required=True,
    type=UserPath(file_okay=False),
    metavar="OUT_DIR",
    help="Folder of the generated package; created if missing.",
)
@click.option(
    "--descriptor-set",
    type=UserPath(exists=True),
    metavar="SET_FILE",
    help="Take FILEs, by default all, from this output of protoc -o or buf build.",
)
@click.option(
    "--unset",
    type=click.Choice(["default", "none"]),
    default="default",
    show_default=True,
    help="What an unset sub-message, oneof member or scalar with presence reads as. Choose none for new code: "
    "dataclasses.replace, asdict and pydantic need it.",
)
@click.option(
    "--redact",
    multiple=True,
    metavar="OPTION",
    help="A custom option, such as csi_secret, that marks a field as secret like debug_redact; repeat for more.",
)
@click.option("--check", is_flag=True, help="Write nothing; exit 1 if a file would change.")
@json_option
def generate(
    *,
    sources: tuple[str, ...],
    include: tuple[Path, ...],
    out: Path,
    descriptor_set: Path | None,
    unset: str,
    redact: tuple[str, ...],
    check: bool,
    as_json: bool,
) -> None:
    """Generate Python modules from .proto files: dataclasses for messages, and stubs and bases for services.

    \b
    orbit-lite generate --unset none -I protos -o shop_proto protos/shop/v1/orders.proto

    OUT_DIR becomes a package with one module for each protobuf package, here shop_proto.shop.v1. It also contains
    descriptors.binpb, for server reflection. Pass all files of a protobuf package at once. The modules of other
    packages stay, with their descriptors. Files that were not generated are never overwritten. Without
    --descriptor-set, this command needs protoc: on PATH, or by pip install "orbit-lite[generate]".

    Imported files of orbit/ use orbit-lite's own classes, which always have the style of --unset default. For copies
    in the style of --unset none, name one of these files as a FILE too, such as orbit/shared/addressable.proto.
    """
    from orbit_lite.cli.generator import protoc
    from orbit_lite.cli.generator.folder import OutputFolder
    from orbit_lite.cli.generator.modules import DESCRIPTORS

    nullable = unset == "none"
    try:
        if descriptor_set is not None:
            generated = protoc.from_descriptor_set(descriptor_set, sources, nullable=nullable, redact=redact)
        elif sources:
            generated = protoc.generate(expand_wildcards(sources), include=include, nullable=nullable, redact=redact)
        else:
            raise click.UsageError("Missing argument 'FILE...', or the option --descriptor-set.")
    except protoc.ToolsMissing as error:
        raise click.ClickException(str(error)) from error
    folder = OutputFolder(out, generated.files)
    descriptors, conflicts = folder.descriptors(keeps_order=check)
    warn(*generated.warnings, *conflicts)
    files = generated.files | {Path(DESCRIPTORS): descriptors}
    states = {path: protoc.state_of(out / path, files[path]) for path in sorted(files)}
    changes = {path: state for path, state in states.items() if state}
    if check:
        warn(*folder.left_over(include))
    else:
        for path, state in changes.items():
            if state == "differs":
                warn(*protoc.check_sources(out / path, files[path], include))
        for path in changes:
            protoc.write(out / path, files[path])
    if as_json:
        print_json([{"file": str(out / path), "state": state} for path, state in changes.items()])
    else:
        for path, state in changes.items():
            print(f"{out / path}: {state}" if check else out / path)
    if check and changes:
        if not as_json:
            print("run the same command without --check and commit the result", file=sys.stderr)
        click.get_current_context().exit(FAILED)
