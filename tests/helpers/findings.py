"""What `actors check` finds in the data of a node."""

from types import SimpleNamespace

from orbit_lite.actors.admin.checking import Check
from orbit_lite.actors.admin.exporting import kept_answers
from orbit_lite.actors.admin.saved import scan
from orbit_lite.actors.wire.records import change_from_proto
from orbit_lite.testing import MemoryNode


async def findings_of(node, classes):
    found = []
    check, storage = (
        Check(classes, (), found.append),
        SimpleNamespace(
            journal=node.records if isinstance(node, MemoryNode) else node.actors.transactions.records,
            store=node._wiring.storage.store,
        ),
    )
    async for parts in scan(storage):
        for part in parts:
            await check.add(part)
    async for page in kept_answers(storage.journal, storage.store):
        for part in page.parts:
            await check.add(change_from_proto(part))
    await check.end()
    return found
