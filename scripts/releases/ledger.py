"""A state machine and an actor without state, for all releases.

`python -m releases.ledger` is a node, with its settings in variables. With NAME and URLS it is a client.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import os
import sys
import threading
from itertools import cycle
from typing import Any

from orbit_lite import OrbitClient, OrbitError, OrbitNode, actor
from orbit_lite.node import NodeConfig, load_config
from releases.load import PATIENCE, expect, repeat

#: Release f0ac31c has one state machine, without a name. Later ones call it `data`.
HAS_NAMES = "machines" in inspect.signature(OrbitNode.__init__).parameters


class Ledger:
    """Counts how often each name was proposed."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}

    def apply(self, index: int, data: bytes) -> bytes:
        name = data.decode()
        self.counts[name] = self.counts.get(name, 0) + 1
        return b"%d" % self.counts[name]

    def snapshot(self) -> bytes:
        return json.dumps(self.counts).encode()

    def restore(self, data: bytes) -> None:
        self.counts = json.loads(data)


def node_with(ledger: Ledger, config: NodeConfig) -> OrbitNode:
    """Return a node with the actor `Teller`, and with the ledger if it has a `data_dir`."""
    machine: dict[str, Any] = {"machines": {"data": ledger}} if HAS_NAMES else {"state_machine": ledger}
    node = OrbitNode(config, **(machine if config.data_dir else {}))

    @actor("Teller")
    class Teller:
        async def count(self, name: str, client: str, seq: int) -> int:
            return await propose(node, name, client, seq)

        async def home(self) -> str:
            return node.node_id.key

    node.register(Teller)
    return node


async def propose(node: OrbitNode, name: str, client: str, seq: int) -> int:
    """Count a name once for this client and number, and return its count."""
    arguments: list[Any] = ["data", name.encode()] if HAS_NAMES else [name.encode()]
    # No client repeats a call after it was forgotten, so any `since` will do. Release f0ac31c takes none.
    since: dict[str, Any] = {"since": node.consensus.applied_index} if HAS_NAMES else {}
    return int(await node.consensus.propose(*arguments, client=client, seq=seq, **since))


async def serve() -> None:
    """Run a node until SIGTERM. End with the parent, which holds stdin."""
    threading.Thread(target=lambda: (os.read(0, 1), os._exit(1)), daemon=True).start()
    await node_with(Ledger(), load_config(environ=os.environ, search=()).config).serve_forever()


async def load(name: str, urls: str) -> None:
    """Count `name` through actors on all nodes. Each proposal must count once, however often it is retried."""
    nodes = cycle(urls.split(","))

    async def proposal(number: int) -> None:
        async with asyncio.timeout(PATIENCE):
            while True:
                try:  # a new client each time: that of f0ac31c waits a second for a node that is down
                    async with OrbitClient(next(nodes), request_timeout=10.0) as client:
                        return expect(await client.actor("Teller", number).invoke("count", name, name, number), number)
                except OrbitError as error:
                    print(error, file=sys.stderr)
                    await asyncio.sleep(0.02)

    await repeat(proposal)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    asyncio.run(load(*sys.argv[1:]) if sys.argv[1:] else serve())
