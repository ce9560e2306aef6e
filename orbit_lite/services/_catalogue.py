"""Choose the .proto files that reflection serves, from descriptor sets that may hold different versions of a file.

Clients keep files by name, so each name stands for one version. Versions differ for harmless reasons: another protoc,
buf's comments, another release of orbit-lite, or our shortened copy of another project's file.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from orbit_lite.codec.descriptors import DescriptorError, DescriptorPool, ProtoFile, Symbol
from orbit_lite.errors import quote

#: These files come with protoc or with orbit-lite, whose releases may move or remove a declaration.
_SUPPLIED = ("google/protobuf/", "orbit/")


class Catalogue:
    """The files of the user's descriptor sets, and those files of orbit-lite whose names the user's sets lack.

    The constructor raises DecodeError and DescriptorError.

    Args:
        given: the user's serialized FileDescriptorSets.
        shipped: orbit-lite's own set. It is decoded on first use, since most servers are never asked.
    """

    def __init__(self, given: Iterable[bytes], shipped: bytes) -> None:
        self._given_pools = [_pool_of(descriptor_set) for descriptor_set in given]
        self._given_files = _choose_versions(self._given_pools)
        self._shipped = shipped

    @cached_property
    def _pools(self) -> list[DescriptorPool]:
        return [*self._given_pools, _pool_of(self._shipped)]

    @cached_property
    def files(self) -> dict[str, ProtoFile]:
        """The served files, by name."""
        return {file.name: file for file in self._pools[-1].files} | self._given_files

    def file_declaring(self, name: str) -> ProtoFile | None:
        """Return the file of a message, enum, service, method or extension, or None if no served file declares it."""
        for pool in self._pools:
            symbol = pool.find(name)
            if symbol is not None and self._serves(symbol):
                return symbol.file
        return None

    def files_extending(self, message: str) -> dict[int, ProtoFile]:
        """Return the file of each extension of a message, by the extension's number."""
        found: dict[int, ProtoFile] = {}
        for pool in self._pools:
            for symbol in filter(self._serves, pool._extensions_of(message).values()):
                found.setdefault(symbol.descriptor.number, symbol.file)
        return found

    def _serves(self, symbol: Symbol) -> bool:
        return self.files[symbol.file.name] is symbol.file


def _pool_of(descriptor_set: bytes) -> DescriptorPool:
    pool = DescriptorPool()
    pool.add_set(descriptor_set)
    return pool


def _choose_versions(pools: Iterable[DescriptorPool]) -> dict[str, ProtoFile]:
    """Return for each file name the first version with the most declarations.

    Raises DescriptorError if that would hide a declaration of the user's.
    """
    versions: dict[str, list[tuple[ProtoFile, set[str]]]] = {}
    for pool in pools:
        declared: dict[str, set[str]] = {file.name: set() for file in pool.files}
        for name, symbol in (pool._symbols | pool._extensions).items():
            declared[symbol.file.name].add(name)
        for file in pool.files:
            versions.setdefault(file.name, []).append((file, declared[file.name]))
    chosen = {}
    for name, candidates in versions.items():
        chosen[name], served = max(candidates, key=lambda candidate: len(candidate[1]))
        hidden = {symbol for _, symbols in candidates for symbol in symbols - served}
        if hidden and not name.startswith(_SUPPLIED):
            raise DescriptorError(
                f"two different files are named {quote(name)!r}, and only one declares {min(hidden)}. "
                "Rename one of them, or generate both packages from the same version of that file"
            )
    return chosen
