"""`backup --follow`: runs a `Follower` until it is stopped."""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_lite.cli._backup.taking import KeyPlace, download
from orbit_lite.cli._meter import Meter
from orbit_lite.cli.options import connected
from orbit_lite.cli.output import moment, print_json
from orbit_lite.errors import ConfigurationError, IoError, OrbitError, quote

if TYPE_CHECKING:
    from orbit_lite.rpc import Channel

__all__ = ["DEFAULT_KEEP", "follow_cluster"]

DEFAULT_KEEP = "7d"
#: Seconds. A base is taken twice in that time, which must not keep the cluster busy.
_LEAST_KEEP = 10.0


async def follow_cluster(
    folder: Path, place: KeyPlace, keep: str, endpoint: str, timeout: float, *, as_json: bool
) -> None:
    """Follow a cluster until SIGTERM or Ctrl-C. Raises OrbitError."""
    from orbit_lite._backup.follower import Follower
    from orbit_lite.background import spawn
    from orbit_lite.cli.places import place_of
    from orbit_lite.config import seconds_of

    if not _LEAST_KEEP <= (seconds := seconds_of(keep, "--keep")) < float("inf") or keep.strip()[-1].isdigit():
        raise ConfigurationError(
            f"--keep {quote(keep)}: write a duration with its unit, such as 36h or 30d; at least 10s"
        )
    if place.file is not None:
        _check_replaceable(place.file, folder)
    has_warned = False

    def tell(text: str, is_warning: bool) -> None:
        now_ms = time.time_ns() // 1_000_000
        if as_json:
            print_json({"at_ms": now_ms, "is_warning": is_warning, "message": text}, indent=None)
        else:
            print(f"{moment(now_ms)}  {'warning: ' * is_warning}{text}", file=sys.stderr if is_warning else sys.stdout)

    async def take_base(channel: Channel, path: Path) -> int:
        nonlocal has_warned
        with Meter(as_json=as_json) as meter:
            taken = await download(channel, path, place, timeout=timeout, meter=meter)
        if taken.has_authority and not place.is_wanted and not has_warned:
            has_warned = True
            tell("without --passphrase-file or --keys, all clients need new cluster files after a restore", True)
        return taken.report.through

    follower = Follower(
        folder,
        keep=seconds,
        connect=lambda url: connected(url, timeout),
        timeout=timeout,
        tell=tell,
        download=take_base,
        has_keys=place.is_wanted,
    )
    asked = place_of(endpoint)
    following = asyncio.create_task(follower.run(asked.url))
    renewing = [] if asked.file is None else [spawn(_keep_renewing(asked.file, tell), "renew the cluster file")]
    with suppress(NotImplementedError):  # Windows
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, following.cancel)
    await asyncio.wait([following])
    for task in renewing:
        task.cancel()
    if not following.cancelled():
        following.result()


def _check_replaceable(keys: Path, folder: Path) -> None:
    """Raise IoError unless an earlier run of this backup can have written the file, if there is one."""
    from orbit_lite._backup.archive import is_archive

    with suppress(OSError, ValueError, TypeError):
        if not keys.exists() or (is_archive(folder) and "chain" in json.loads(keys.read_bytes())):
            return
    raise IoError(f"{keys} exists, and the backup would replace it: name another file with --keys")


async def _keep_renewing(file: Path, tell: Callable[[str, bool], None]) -> None:
    """Renew the operator's cluster file as a client does, so that it outlasts its expiry and a rotation of the CA."""
    from orbit_lite._client.renewal import _INTERVAL, FileRenewal
    from orbit_lite.rpc import ConnectionPool
    from orbit_lite.rpc.client.credentials import Credentials
    from orbit_lite.security.clusters import credentials_of

    def make_pool() -> ConnectionPool:
        pool = ConnectionPool()
        pool.credentials = Credentials(credentials)
        return pool

    credentials, problem = credentials_of(file)[1], ""
    renewal = FileRenewal(file, credentials, make_pool)
    while True:
        try:
            await renewal.look(time.time())
            problem = ""
        except OrbitError as error:
            if problem != error.message:
                tell(f"{file} could not be renewed: {error}", True)
            problem = error.message
        await asyncio.sleep(_INTERVAL)
