"""`links`: transfers through a relay with delay and without a limit of rate, so that only the windows hold them back.

Each transfer has a new connection, whose windows have yet to grow.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from benchmarks.processes import Contender, Process
from benchmarks.run import OURS, REFERENCE, Run, Step

LINKS = "links"
SIDE = "benchmarks.network.links_side"
#: Round trips in milliseconds.
DELAYS = 50, 200
TOTAL = 8 << 20
SIZES = {"4 KiB": 4 << 10, "64 KiB": 64 << 10, "1 MiB": 1 << 20}


class Transfer(NamedTuple):
    """So many messages of `size` bytes, by a method of the side's service."""

    text: str
    method: str
    messages: int
    size: int

    def at(self, delay: int) -> str:
        """Return the name of its case."""
        return f"{delay} ms, {self.text}"


OPPOSITES = [
    (
        Transfer(f"upload in messages of {name}", "Upload", TOTAL // size, size),
        Transfer(f"download in messages of {name}", "Download", TOTAL // size, size),
    )
    for name, size in SIZES.items()
]
FIRST_CALL = Transfer("first call of 1 MB", "Echo", 1, 1_000_000)
TRANSFERS = [*(transfer for pair in OPPOSITES for transfer in pair), FIRST_CALL]


def links(run: Run) -> Iterator[Step]:
    for _, contender in run.interleaved(run.of_kind(OURS, REFERENCE)):
        yield f"{LINKS}: {contender.name}", partial(_measure, run, contender)


def _measure(run: Run, contender: Contender) -> None:
    with ExitStack() as ending:
        server, relay, client = processes = [Process(contender.python, SIDE, contender.kind) for _ in range(3)]
        for process in processes:
            ending.callback(process.end)
        server_port = server.ask("serve")
        for delay in (0, *DELAYS[: 1 if run.quick else None]):  # the first round warms up
            port = relay.ask("relay", target=server_port, round_trip=delay / 1000)
            for transfer in TRANSFERS:
                seconds = client.ask(
                    "time", port=port, method=transfer.method, count=transfer.messages, size=transfer.size
                )
                if delay:
                    run.results.add(LINKS, transfer.at(delay), contender.name, {"ms": seconds * 1000})
