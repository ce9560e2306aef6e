"""Get descriptors from protoc or from a file, and write the files that are generated from them.

protoc comes with grpcio-tools, which is the extra `generate`, or from PATH. This package imports no generated code,
since it also generates orbit_proto.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from orbit_lite._base.system.files import check_name
from orbit_lite._base.text import read_small
from orbit_lite.cli.generator import library
from orbit_lite.cli.generator.modules import BARE_INIT, DESCRIPTORS, GENERATED_NOTICE, files_of, sources_of
from orbit_lite.cli.generator.sources import SCHEMA_LIMIT, encoding_problems
from orbit_lite.codec import DecodeError, decode
from orbit_lite.codec.descriptors import FileSet
from orbit_lite.errors import ConfigurationError, IoError, ParseError, quote

#: Lines of protoc that are shown after a wrong encoding. For UTF-16, it prints one for each character.
_MOST_FOLLOWING = 10
#: What protoc says of a file whose edition it does not know.
_TOO_OLD = "is later than the maximum supported edition"


class ToolsMissing(ConfigurationError):
    """The compiler protoc is not installed."""


@dataclass(frozen=True, slots=True)
class Generated:
    """The result of generating a package, before any file is written.

    Attributes:
        files: the content of each file, by its path in the output folder.
        warnings: protoc's warnings, and a line for each file that is not UTF-8.
    """

    files: dict[Path, bytes]
    warnings: tuple[str, ...]


def generate(
    sources: Sequence[str],
    *,
    include: Sequence[Path],
    nullable: bool = False,
    standalone: bool = False,
    redact: Sequence[str] = (),
) -> Generated:
    """Run protoc on .proto files, and generate Python modules for them and for all files that they import.

    Nothing is generated for protobuf's well-known types, whose classes orbit-lite already has.

    Args:
        sources: paths of files in a folder of `include`, or their names as in an import.
        include: the folders in which imports are looked up. orbit-lite's own .proto files are searched last.
        nullable: whether a field that tracks its presence reads as None while it is unset (`--unset none`).
        standalone: whether to use neither orbit-lite's .proto files nor its classes.
        redact: the names of the custom options that mark a field as secret (`--redact`).

    Raises:
        ToolsMissing: protoc is not installed.
        IoError: a file does not exist.
        ParseError: protoc has failed. The message has protoc's error lines, in the form `file:line:column: …`.
    """
    compilers = _find_protoc()
    found = [_find(source, include) for source in sources]
    problems = encoding_problems(found, include)
    with tempfile.TemporaryDirectory() as folder:
        output = Path(folder, DESCRIPTORS)
        arguments = [
            *(f"--proto_path={os.path.abspath(path)}" for path in include),
            *(f"--descriptor_set_out={output}", "--include_imports", "--include_source_info"),
            *found,
        ]
        if not standalone:
            Path(folder, "library.binpb").write_bytes(library.descriptor_set())
            arguments.append("--descriptor_set_in=library.binpb")
        for protoc in compilers:
            command = [*protoc, *arguments]
            done = subprocess.run(  # noqa: S603  # no shell; sources are absolute or below orbit/, so none is an option
                command, cwd=folder, capture_output=True, encoding="utf-8", errors="backslashreplace", check=False
            )
            if _TOO_OLD not in done.stderr:
                break
        said = [quote(line, 1000) for line in done.stderr.splitlines()]
        if problems:
            said = problems + said[:_MOST_FOLLOWING]
        if done.returncode:
            said += (
                _advice_on_edition(done.stderr)
                or _advice_on_google_files(done.stderr, include)
                or _advice_on_imports(done.stderr, found, include)
            )
            raise ParseError("\n".join(said) or f"protoc ended with status {done.returncode} and said nothing")
        names = [_import_name(path, include) for path in found]
        descriptors = decode(FileSet, output.read_bytes()).file
        files = files_of(descriptors, names, nullable=nullable, standalone=standalone, redact=redact)
        return Generated(files, tuple(said))


def _advice_on_edition(errors: str) -> list[str]:
    """Return a line on a newer protoc if this one is too old for a file, or else no line."""
    advice = "Put a newer protoc on PATH, with its folder `include`. Edition 2026 needs at least protoc 36"
    return [advice] if _TOO_OLD in errors else []


def _advice_on_google_files(errors: str, include: Sequence[Path]) -> list[str]:
    """Return a line on where to get a file below google/api/ or google/rpc/ that protoc misses, or else no line."""
    missing = re.search(r"^(google/(?:api|rpc)/\S+): File not found", errors, re.MULTILINE)
    if missing is None:
        return []
    name = missing[1]
    installed = next((folder for folder in sys.path if os.path.isfile(os.path.join(folder, name))), None)
    install = "`pip install googleapis-common-protos`, then " if installed is None else ""
    folder = sysconfig.get_path("purelib") if installed is None else os.path.abspath(installed)
    options = " ".join(f'-I "{path}"' for path in (*include, folder))  # any -I replaces the default
    return [f"The package googleapis-common-protos has google/api/ and google/rpc/: {install}pass {options}"]


def _advice_on_imports(errors: str, sources: Sequence[str], include: Sequence[Path]) -> list[str]:
    """Return a line on the -I for an imported file that protoc misses, or else no line.

    The file is looked for in the folders around the sources, and up to two levels below the current folder.
    """
    missing = re.search(r"^(.+): File not found", errors, re.MULTILINE)
    if missing is None:
        return []
    name = missing[1]
    around = [folder for source in sources for folder in Path(source).parents]
    for folder in (*around, *sorted(Path().glob("*/")), *sorted(Path().glob("*/*/"))):
        if os.path.isfile(folder / name):
            # The first -I that contains a source decides its name, which must be the name in the imports.
            options = " ".join(f'-I "{path}"' for path in (_shortened(folder), *include))
            return [f"Imports are looked up only in the folders of -I: pass {options}"]
    return [f"Imports are looked up only in the folders of -I: add a -I for the folder that has {quote(name)}"]


def _shortened(folder: Path) -> str:
    """Return a folder's path relative to the current folder, if it has such a path."""
    try:
        return os.path.relpath(folder)
    except ValueError:  # on Windows, it is on another drive
        return str(folder)


def from_descriptor_set(
    path: Path, sources: Sequence[str] = (), *, nullable: bool = False, redact: Sequence[str] = ()
) -> Generated:
    """Generate Python modules for the .proto files in the FileDescriptorSet at `path`. Raises OrbitError.

    If `sources` names some of those files, generate modules only for them and for the files that they import.
    """
    try:
        if not (descriptors := decode(FileSet, _read_set(path)).file):
            raise ParseError(f"{quote(str(path))!r} describes no files")
        return Generated(files_of(descriptors, sources, nullable=nullable, redact=redact), ())
    except OSError as error:
        raise IoError(f"cannot read {quote(str(path))!r}: {error.strerror}") from error
    except DecodeError as error:
        raise ParseError(f"{quote(str(path))!r} is not a valid descriptor set: {error}") from error


def _read_set(path: Path) -> bytes:
    """Return the content of a descriptor set. Raises OSError, and ParseError if it is too large."""
    with path.open("rb") as file:
        try:
            return read_small(file, SCHEMA_LIMIT)
        except ValueError as error:
            raise ParseError(f"{quote(str(path))!r} {error}") from None


def _find_protoc() -> list[list[str]]:
    """Return each command that runs a protoc, the preferred one first. Raises ToolsMissing."""
    commands = [[sys.executable, "-m", "grpc_tools.protoc"]] if find_spec("grpc_tools") else []
    if program := shutil.which("protoc"):
        commands.append([os.path.abspath(program)])
    if commands:
        return commands
    problem = "the compiler for .proto files is not installed: found neither grpc_tools, nor protoc on PATH"
    if sysconfig.get_config_var("Py_GIL_DISABLED") or sys.implementation.name != "cpython":
        raise ToolsMissing(
            f"{problem}. grpcio-tools has no wheel for this Python, so install the system's protoc: "
            "`apt install protobuf-compiler libprotobuf-dev`, `brew install protobuf` or `winget install protobuf`"
        )
    raise ToolsMissing(f'{problem}: python -m pip install "orbit-lite[generate]"')


def _find(source: str, include: Sequence[Path]) -> str:
    """Find the .proto file `source`, and return its absolute path.

    If it is not on disk, but orbit-lite ships a file of that name, return `source` unchanged. Raises IoError if neither
    is the case.
    """
    for path in (Path(source), *(folder / source for folder in include)):
        if path.is_file():
            return os.path.abspath(path)
    if library.has_file(source):
        return source
    places = " or ".join(quote(str(folder)) for folder in include)
    raise IoError(f"no file {quote(source)!r} here or in {places}")


def _import_name(found: str, include: Sequence[Path]) -> str:
    """Return the name by which protoc knows the .proto file at the path `found`.

    The name is the file's path relative to the first folder of `include` that contains it.
    """
    for folder in map(os.path.abspath, include):
        if Path(found).is_relative_to(folder):
            return Path(found).relative_to(folder).as_posix()
    return found


def _read(file: Path) -> bytes:
    """Return a generated file's content.

    In a .py file, CRLF is converted to LF, because git may have changed the line ends.
    """
    content = file.read_bytes()
    return content.replace(b"\r\n", b"\n") if file.suffix == ".py" else content


def read_tree(root: Path) -> dict[Path, bytes]:
    """Return the files below a folder, by relative path, without Python's caches."""
    return {
        path.relative_to(root): _read(path)
        for path in root.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }


def state_of(target: Path, content: bytes) -> str:
    """Compare a file on disk with its newly generated content.

    Returns:
        "missing", "differs", or "" if the file is up to date.

    Raises:
        IoError: the file cannot be read, or is a hand-written module, which must not be overwritten.
    """
    try:
        found = _read(target)
    except FileNotFoundError:
        return "missing"
    except OSError as error:
        raise IoError(f"cannot read {quote(str(target))!r}: {error.strerror}") from error
    # A bare __init__.py only makes its folder a package, so any existing __init__.py will do.
    if content in (found, BARE_INIT):
        return ""
    if target.suffix == ".py" and found.removeprefix(BARE_INIT).strip() and GENERATED_NOTICE.encode() not in found:
        raise IoError(f"{quote(str(target))!r} was not generated, and is not overwritten; name another folder by --out")
    return "differs"


def check_sources(target: Path, content: bytes, include: Sequence[Path]) -> list[str]:
    """Check whether the generated module `target` would lose classes if it were overwritten with `content`.

    That happens if the module was generated from some .proto files that are left out this time.

    Returns:
        A warning for each .proto file that is left out.

    Raises:
        IoError: such a file still exists in a folder of `include`, so the user has probably forgotten to pass it.
    """
    lost = sorted(sources_of(_read(target)) - sources_of(content))
    if forgotten := [name for name in lost if any((folder / name).is_file() for folder in include)]:
        raise IoError(
            f"{quote(str(target))!r} would lose the classes of {', '.join(forgotten)}: "
            "pass all files of its package, or delete the module first"
        )
    return [f"{quote(str(target))!r} loses the classes of {name}" for name in lost]


def write(target: Path, content: bytes) -> None:
    """Write a generated file. Raises IoError."""
    try:
        for path in (target, *target.parents):
            check_name(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(content)
    except OSError as error:
        raise IoError(f"cannot write {quote(str(target))!r}: {error.strerror}") from error
