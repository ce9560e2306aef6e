"""Performs the manual's operations on a cluster, as a text lists them."""

from orbit_lite import NodeId


async def perform(cluster, steps):
    """Perform steps such as "stop a, snapshot". Only `add` takes the name of a node that is no member."""
    for step in steps.split(", "):
        operation, _, key = step.partition(" ")
        if not key:
            await getattr(cluster, operation)()
        elif operation == "add" or NodeId(key) in cluster.members:
            await getattr(cluster, operation)(NodeId(key))
        cluster.check()
