"""Run protoc with betterproto's plugin: .proto files become modules whose classes use this library's bases.

protoc comes with grpcio-tools, the plugin with betterproto[compiler]. Both are in the extra `generate`, which nothing
else needs. This module imports neither of them, nor generated code, since it also generates orbit_proto.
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

from orbit_lite.errors import ConfigurationError, IoError, ParseError, quote

__all__ = ["DESCRIPTORS", "Generated", "ToolsMissing", "generate", "read_tree", "with_own_bases"]

#: File beside the modules: a FileDescriptorSet with all files and their imports, for `reflection_services`.
DESCRIPTORS = "descriptors.binpb"

#: The first line of every module that betterproto's plugin writes.
_MARK = b"# This file has been @generated"
_PLUGIN = "protoc-gen-python_betterproto"
#: The module that runs protoc, and those that the plugin needs.
_MODULES = ("grpc_tools", "betterproto", "black", "isort", "jinja2")
_BASE = re.compile(r"^(class \w+)\(betterproto\.(Message|ServiceStub)\):$", re.MULTILINE)
#: The loop in generated stubs that forwards replies. Closing its generator would leave the inner one, which holds the
#: call open, to the garbage collector.
_REPLIES = re.compile(
    r"^        async for response in (self\._(?:unary|stream)_stream\(\n(?: {12}.+\n)+ {8}\)):\n {12}yield response$",
    re.MULTILINE,
)
_REPLIES_CLOSED = r"""        responses = \1
        async with aclosing(responses):
            async for response in responses:
                yield response"""


class ToolsMissing(ConfigurationError):
    """The extra `generate` is missing or incomplete."""


@dataclass(frozen=True, slots=True)
class Generated:
    """The generated files, by their path in the output folder, and protoc's warnings, one per line."""

    files: dict[Path, bytes]
    warnings: tuple[str, ...]


def generate(sources: Sequence[str], *, include: Sequence[Path]) -> Generated:
    """Compile .proto files and everything that they import, except google.protobuf, which comes with betterproto.

    sources: paths of files in a folder of `include`, or their names as in an import. Raises ToolsMissing, IoError if a
    file does not exist, and ParseError with protoc's lines `file:line:column: …`.
    """
    plugin = _find_tools()
    found = [_find(source, include) for source in sources]
    with tempfile.TemporaryDirectory() as folder:
        # The plugin omits an __init__.py that exists below the current directory, so it runs in an empty one.
        output = Path(folder)
        command = [
            *(sys.executable, "-m", "grpc_tools.protoc"),
            *(f"--proto_path={os.path.abspath(path)}" for path in include),
            *(f"--plugin={_PLUGIN}={plugin}", f"--python_betterproto_out={output}"),
            *(f"--descriptor_set_out={output / DESCRIPTORS}", "--include_imports"),
            *found,
        ]
        done = subprocess.run(  # noqa: S603  # no shell; all paths are absolute, so none can be read as an option
            command, cwd=output, capture_output=True, encoding="utf-8", errors="backslashreplace", check=False
        )
        said = [quote(line, 1000) for line in done.stderr.splitlines() if not line.startswith("Writing ")]
        if done.returncode:
            raise ParseError("\n".join(said) or f"protoc ended with status {done.returncode} and said nothing")
        for path in output.rglob("*.py"):
            path.write_bytes(with_own_bases(path.read_bytes().decode()).encode())
        return Generated(read_tree(output), tuple(said))


def _find_tools() -> str:
    """Return the path of the plugin. Raises ToolsMissing."""
    scripts = sysconfig.get_path("scripts"), str(Path(sys.executable).parent)
    plugin = shutil.which(_PLUGIN, path=os.pathsep.join(scripts)) or shutil.which(_PLUGIN)
    missing = [name for name in _MODULES if find_spec(name) is None] + ([] if plugin else [_PLUGIN])
    if plugin is None or missing:
        raise ToolsMissing(f"the compiler for .proto files is not installed: {', '.join(missing)} not found")
    return plugin


def _find(source: str, include: Sequence[Path]) -> str:
    """Return the absolute path of the source. Raises IoError if it does not exist."""
    for path in (Path(source), *(folder / source for folder in include)):
        if path.is_file():
            return os.path.abspath(path)
    places = " or ".join(quote(str(folder)) for folder in include)
    raise IoError(f"no file {quote(source)!r} here or in {places}")


def with_own_bases(source: str) -> str:
    """Return the module with messages and stubs that use orbit-lite's bases, which are much faster than betterproto's.

    Closing a stub's stream also ends its call.
    """
    source, count = _BASE.subn(r"\1(orbit_lite.codec.\2):", source)
    if not count:
        return source
    source, count = _REPLIES.subn(_REPLIES_CLOSED, source)
    if count:
        source = re.sub("^from ", "from contextlib import aclosing\nfrom ", source, count=1, flags=re.MULTILINE)
    # Insert it after the last plain import, where isort would put it.
    *_, last = re.finditer(r"^import .+\n", source, re.MULTILINE)
    return f"{source[: last.end()]}import orbit_lite.codec\n{source[last.end() :]}"


def read_tree(root: Path) -> dict[Path, bytes]:
    """Return the files below a folder, by relative path, without Python's caches."""
    return {
        path.relative_to(root): path.read_bytes()
        for path in root.rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }


def state_of(target: Path, content: bytes) -> str:
    """Return `missing`, `differs`, or "" if the file is up to date. Raises IoError if it must not be overwritten."""
    try:
        found = target.read_bytes()
    except FileNotFoundError:
        return "missing"
    except OSError as error:
        raise IoError(f"cannot read {quote(str(target))!r}: {error.strerror}") from error
    # An empty __init__.py only makes its folder a package; an existing one does that as well.
    if found == content or (target.suffix == ".py" and not content):
        return ""
    if target.suffix == ".py" and found.strip() and _MARK not in found:
        raise IoError(f"{quote(str(target))!r} was not generated, and is not overwritten; name another folder by --out")
    return "differs"


def write(target: Path, content: bytes) -> None:
    """Write a generated file. Raises IoError."""
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(content)
    except OSError as error:
        raise IoError(f"cannot write {quote(str(target))!r}: {error.strerror}") from error
