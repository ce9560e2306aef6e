"""One node of a cluster of processes: `python -m raft_processes.node --help`.

It has a RaftConsensus with a SqliteLogStore, a gRPC server and transport, and a key-value machine for clients, see
`service.py`. It ends on SIGTERM, and when its stdin closes, so it never outlives the process that started it.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypeAlias

from orbit_lite._base.background import start_thread
from orbit_lite._base.system.processes import wait_for_end_of_stdin
from orbit_lite._base.system.signals import TERMINATE, handling_in_loop
from orbit_lite.model import NodeId
from orbit_lite.raft import RaftConfig, RaftConsensus, StateMachine
from orbit_lite.services import GrpcRaftTransport, start_raft_server
from orbit_lite.storage import SqliteLogStore
from orbit_lite.testing.simulation import KeyValueMachine
from raft_processes.service import MACHINE, MachineService, StatusService

#: File in a node's folder with each term in which the node has ever led, one per line.
LEADERSHIPS = "leaderships"

#: Creates the services that a node has in addition to Raft's own and its status.
Services: TypeAlias = Callable[[RaftConsensus], Sequence[Any]]


def parser() -> argparse.ArgumentParser:
    found = argparse.ArgumentParser(prog="python -m raft_processes.node", description=__doc__)
    add = found.add_argument
    add("--node", type=NodeId.parse, required=True, metavar="ID")
    add("--member", action="append", required=True, metavar="ID=HOST:PORT", help="each founder, this node as well")
    add("--folder", type=Path, required=True, help="where its log is")
    add("--config", type=json.loads, default={}, metavar="JSON", help="fields of RaftConfig")
    add("--join", action="store_true", help="it was not among the founders")
    return found


def members(texts: Sequence[str]) -> dict[NodeId, str]:
    """Parse texts of the form `ID=HOST:PORT`, and return the addresses by node."""
    return {NodeId.parse(name): address for name, _, address in (text.partition("=") for text in texts)}


async def run(options: argparse.Namespace, machine: StateMachine, services: Services) -> None:
    """Run a Raft node with this state machine until SIGTERM arrives or stdin closes."""
    ending = asyncio.Event()
    loop = asyncio.get_running_loop()

    def watch_stdin() -> None:
        wait_for_end_of_stdin()
        with suppress(RuntimeError):  # the loop has ended
            loop.call_soon_threadsafe(ending.set)

    start_thread(watch_stdin, "parent watch")

    me, addresses = options.node, members(options.member)
    with handling_in_loop(TERMINATE, ending.set), SqliteLogStore.open(options.folder) as store:
        consensus = RaftConsensus(
            me,
            list(addresses),
            RaftConfig(**options.config),
            store=store,
            machines={MACHINE: machine},
            join=options.join,
        )

        def elected(leader: NodeId) -> None:
            if leader == me and consensus.is_leader():  # check again: the call comes a little later
                note(options.folder, consensus.get_current_term())

        consensus.on_leader_elected(elected)
        transport = GrpcRaftTransport(me, addresses)
        async with await start_raft_server(
            consensus, addresses[me], services=[StatusService(consensus), *services(consensus)]
        ):
            try:
                await consensus.start(transport)
                await ending.wait()
            finally:
                await consensus.stop(hand_over=False)
                await transport.close()


def note(folder: Path, term: int) -> None:
    """Record that this node was the leader in `term`, by appending the term to a file in `folder`.

    The file is not synced, so the record survives the death of the process, but not a crash of the machine.
    """
    with (folder / LEADERSHIPS).open("ab") as file:
        file.write(b"%d\n" % term)


def main(arguments: Sequence[str] | None = None) -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    options = parser().parse_args(arguments)
    machine = KeyValueMachine()
    asyncio.run(run(options, machine, lambda consensus: [MachineService(consensus, machine)]))


if __name__ == "__main__":
    main()
