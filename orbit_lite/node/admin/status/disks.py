"""Measures the room on a node's disks, and how much its store takes there."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from orbit_lite._base.background import Tasks
from orbit_lite.telemetry import Sample

#: Seconds between two measurements for the metrics.
_INTERVAL: Final = 5.0


class Disk(NamedTuple):
    """The measurements of one file system.

    Attributes:
        folder: the first of the store's folders on this file system.
        store_bytes: the size of all the store's folders on it.
    """

    folder: Path
    free_bytes: int
    store_bytes: int


def folder_bytes(folder: Path) -> int:
    """Return the size of the files in a folder; 0 if it cannot be read."""
    size = 0
    with suppress(OSError), os.scandir(folder) as files:
        for file in files:
            with suppress(OSError):  # it was removed meanwhile
                size += file.stat().st_size if file.is_file() else 0
    return size


def measure_disks(folders: Iterable[Path]) -> list[Disk]:
    """Return the disks that these folders are on, without those that cannot be read. This blocks."""
    disks: dict[int, Disk] = {}
    for folder in folders:
        with suppress(OSError):
            device = folder.stat().st_dev
            disk = disks.get(device) or Disk(folder, shutil.disk_usage(folder).free, 0)
            disks[device] = disk._replace(store_bytes=disk.store_bytes + folder_bytes(folder))
    return list(disks.values())


class DiskWatch:
    """Provides metrics for the disks that contain `folders`.

    The disks are measured in a thread, so that a disk that hangs cannot block the event loop.
    """

    def __init__(self, folders: Sequence[Path]) -> None:
        self._folders = folders
        self._disks: Sequence[Disk] = ()
        self._tasks = Tasks()

    async def start(self) -> None:
        """Measure the disks now, and then every few seconds in the background."""
        await self._measure()
        self._tasks.spawn(self._run(), "measure the disks")

    async def close(self) -> None:
        """Stop measuring."""
        await self._tasks.cancel()

    def samples(self) -> Iterator[Sample]:
        """Yield the metrics of each disk from the latest measurement: its free bytes, and the store's bytes on it."""
        for disk in self._disks:
            labels = {"folder": disk.folder.name}
            yield Sample("orbit_disk_free_bytes", disk.free_bytes, labels)
            yield Sample("orbit_disk_store_bytes", disk.store_bytes, labels)

    async def _measure(self) -> None:
        self._disks = await asyncio.to_thread(measure_disks, self._folders)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(_INTERVAL)
            await self._measure()
