"""Account for the modules that earlier commands have generated into the same output folder.

A command leaves these modules in place, so descriptors.binpb must go on describing them.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from orbit_lite.cli.generator import library
from orbit_lite.cli.generator.modules import BARE_INIT, DESCRIPTORS, GENERATED_NOTICE, sources_of
from orbit_lite.cli.generator.schema import Schema, module_path_of
from orbit_lite.codec import DecodeError, encode
from orbit_lite.codec.descriptors import DescriptorError, DescriptorPool, FileSet, ProtoFile
from orbit_lite.errors import quote


class OutputFolder:
    """The output folder of a command, before the command writes to it.

    Args:
        root: the folder, which need not exist.
        generated: the content of each file that the command generates, by its path in the folder.
    """

    def __init__(self, root: Path, generated: Mapping[Path, bytes]) -> None:
        self._root = root
        self._new = _files_in(generated[Path(DESCRIPTORS)])
        self._old: dict[str, ProtoFile] = {}
        with suppress(OSError, DecodeError, DescriptorError):  # a damaged file is replaced
            self._old = _files_in((root / DESCRIPTORS).read_bytes())
        #: The names of each kept module's .proto files, by the module's path in the folder.
        self._kept = {
            module: sources
            for module, sources in _generated_modules(root, Path())
            if generated.get(module, BARE_INIT) == BARE_INIT
        }

    def descriptors(self, *, keeps_order: bool) -> tuple[bytes, list[str]]:
        """Return the content for descriptors.binpb, and a warning for each kept module that it cannot describe.

        Where two versions of a .proto file conflict, the command's own version wins.

        Args:
            keeps_order: whether descriptors that are up to date stay in the order that they have in the folder.
                Otherwise the order does not depend on earlier commands.
        """
        files = dict(self._new)
        pool = DescriptorPool()
        for file in files.values():
            pool.add(file.serialized)
        warnings = []
        for module in self._kept:
            try:
                needed = self._files_of(module)
                for file in needed.values():
                    pool.add(file.serialized)
            except DescriptorError as error:
                warnings.append(
                    f"{DESCRIPTORS} does not describe {self._shown(module)}: {error.message}. "
                    "Generate that module again, give it another folder, or delete it"
                )
            else:
                files |= needed
        if keeps_order and files == self._old:
            files = self._old
        elif files != self._new:  # the command's own files alone keep protoc's order, as in the plugin's output
            files = _with_imports(sorted(files), files)
        return encode(FileSet([file.serialized for file in files.values()])), warnings

    def left_over(self, include: Sequence[Path]) -> list[str]:
        """Return a warning for each kept module that no .proto file in the folders of `include` makes any more."""
        return [
            f"no file makes {self._shown(module)} any more: it came from {quote(', '.join(sources), 1000)}. "
            "Delete it and generate again, unless it belongs to a command with other folders of -I"
            for module, sources in self._kept.items()
            if not any(self._still_makes(name, module, include) for name in sources)
        ]

    def _still_makes(self, name: str, module: Path, include: Sequence[Path]) -> bool:
        if name in self._new:
            return _module_of(self._new[name]) == module
        if name.startswith("google/protobuf/") or library.has_file(name):
            return True
        return any((folder / name).is_file() for folder in include)

    def _files_of(self, module: Path) -> dict[str, ProtoFile]:
        """Return the .proto files of a kept module, each after the files that it imports. Raises DescriptorError."""
        available = self._old | self._new
        sources = self._kept[module]
        for name in sources:
            if name not in available:
                raise DescriptorError(f"it lacks {quote(name)}")
            if _module_of(available[name]) != module:
                raise DescriptorError(f"the file named {quote(name)} now has another package")
        files = _with_imports(sources, available)
        try:
            Schema([file.serialized for file in files.values()], sources, standalone=True)
        except DescriptorError:
            raise DescriptorError(f"{quote(', '.join(sources), 1000)} no longer fits its imports") from None
        return files

    def _shown(self, module: Path) -> str:
        return repr(quote(str(self._root / module), 1000))


def _with_imports(names: Sequence[str], available: Mapping[str, ProtoFile]) -> dict[str, ProtoFile]:
    """Return the named files and their imports, each file after the files that it imports."""
    files: dict[str, ProtoFile] = {}
    seen = set()

    def add(name: str) -> None:
        if name in available and name not in seen:
            seen.add(name)
            for imported in available[name].dependencies:
                add(imported)
            files[name] = available[name]

    for name in names:
        add(name)
    return files


def _files_in(descriptor_set: bytes) -> dict[str, ProtoFile]:
    return {file.name: file for file in DescriptorPool().add_set(descriptor_set)}


def _module_of(file: ProtoFile) -> Path:
    return Path(*module_path_of(file.package), "__init__.py")


def _generated_modules(root: Path, package: Path) -> Iterator[tuple[Path, list[str]]]:
    """Yield each generated module in `root / package` and its subpackages, with the names of its .proto files."""
    module = package / "__init__.py"
    try:
        content = (root / module).read_bytes().replace(b"\r\n", b"\n")
        children = sorted(child for child in (root / package).iterdir() if child.is_dir() and not child.is_symlink())
    except OSError:  # the folder is no package
        return
    if GENERATED_NOTICE.encode() in content and (sources := sources_of(content)):
        yield module, sorted(sources)
    for child in children:
        if not os.path.exists(child / DESCRIPTORS):  # otherwise it is an output folder of its own
            yield from _generated_modules(root, package / child.name)
