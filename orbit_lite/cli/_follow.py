"""`backup --follow`: runs a `Follower` until it is stopped."""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from orbit_lite.cli._meter import Meter
from orbit_lite.cli._taking import KeyPlace, download
from orbit_lite.cli.options import connected
from orbit_lite.cli.output import moment, print_json
from orbit_lite.errors import ConfigurationError, quote

if TYPE_CHECKING:
    from orbit_lite.rpc import Channel

__all__ = ["DEFAULT_KEEP", "follow_cluster"]

DEFAULT_KEEP = "7d"
#: Seconds. A base is taken twice in that time, which must not keep the cluster busy.
_LEAST_KEEP = 10.0


async def follow_cluster(folder: Path, place: KeyPlace, keep: str, endpoint: str, timeout: float, *, as_json: bool) -> None:
    """Follow a cluster until SIGTERM or Ctrl-C. Raises OrbitError."""
    from orbit_lite.admin._follower import Follower
    from orbit_lite.cli.places import place_of
    from orbit_lite.config import seconds_of

    if not _LEAST_KEEP <= (seconds := seconds_of(keep, "--keep")) < float("inf") or keep.strip()[-1].isdigit():
        raise ConfigurationError(f"--keep {quote(keep)}: write a duration with its unit, such as 36h or 30d; at least 10s")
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
    following = asyncio.create_task(follower.run(place_of(endpoint).url))
    with suppress(NotImplementedError):  # Windows
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, following.cancel)
    await asyncio.wait([following])
    if not following.cancelled():
        following.result()
