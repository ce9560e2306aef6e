"""Finds the keys for a backup: in it, beside it, or where the operator says."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from orbit_lite._backup.archive import is_archive
from orbit_lite._backup.file import Backup, is_backup
from orbit_lite._backup.keys import Keys
from orbit_lite._backup.past import Past
from orbit_lite.errors import ConfigurationError
from orbit_lite.raft import StoreCorrupt, StoreFailed, StoreLocked
from orbit_lite.security import SecurityRecord
from orbit_lite.security.cluster_file import read_private
from orbit_lite.storage._data_dir import CLUSTER_FILE


class NoPassphrase(ConfigurationError):
    """The keys have a passphrase, and the command was given none."""


@dataclass(frozen=True, slots=True)
class KeySources:
    """What the operator has said about keys.

    named: a file of keys, a later backup or a voter's data_dir. passphrase: called if one is needed; it may raise
    NoPassphrase. warn: hears of revocations that cannot be read.
    """

    named: Path | None
    without_keys: bool
    passphrase: Callable[[], str]
    warn: Callable[[str], None]

    def find(self, backup: Backup, newer: Backup | None = None) -> tuple[Keys | None, list[SecurityRecord]]:
        """Return the keys for a backup, and what the named source knows of the cluster's certificates.

        The keys are the first of: the named ones, those of the newer backup, the backup's own, those beside the
        folder of a backup that follows.
        """
        sources: list[Callable[[], Keys | None]] = []
        later: list[SecurityRecord] = []
        if (path := self.named) is not None:
            if os.path.isdir(path):
                sources.append(partial(Keys.of_node, path / CLUSTER_FILE))
                try:
                    later.append(Past.of_node(path).certificates)
                except (StoreCorrupt, StoreFailed, StoreLocked, ConfigurationError) as error:
                    self.warn(f"the revocations in {path} are not restored: {error.message}")
            elif is_backup(path):
                with Backup(path) as other:
                    sources.append(partial(self._of_backup, path, other.keys))
                    later.append(Past.of_backup(other).certificates)
            else:
                sources.append(partial(self._in_file, path))
        if self.without_keys:
            return None, later
        sources += [partial(self._of_backup, one.path, one.keys) for one in (newer, backup) if one is not None]
        if is_archive(folder := backup.path.absolute().parent):
            sources.append(partial(self._of_backup, folder, ""))
        keys = next(filter(None, (source() for source in sources)), None)
        if keys is None and path is not None:
            raise ConfigurationError(f"{path} has no keys: name those of a voter, or add --without-keys")
        return keys, later

    def _in_file(self, path: Path) -> Keys:
        return Keys.parse(read_private(path), self.passphrase)

    def _of_backup(self, path: Path, text: str) -> Keys | None:
        if text:
            return Keys.parse(text, self.passphrase)
        return self._in_file(beside) if (beside := path.with_name(f"{path.name}.keys")).exists() else None
