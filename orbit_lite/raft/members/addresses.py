"""Decides where to dial a member for which the Raft log and the program name different addresses.

The log's address counts. But a program may have moved a member only in its own table of addresses, and a cluster whose
majority has moved has no leader that could change the log. So until the member has answered at the log's address, the
program's address is dialled whenever the member identifies itself there.

A removed process of the same name may still run at the program's address. So while a member's store is not known:

- a voter that has replaced a member must report that member's removal, which the removed process never does;
- a learner is dialled there only if it is no replacement, and the log has named that address before.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from itertools import count

from orbit_lite._base.backoff import Backoff
from orbit_lite.errors import OrbitError
from orbit_lite.model import NodeId
from orbit_lite.raft.ports import DialingTransport
from orbit_lite.raft.trust import Introduction

_log = logging.getLogger("orbit_lite.raft")

#: Delays between the rounds in which both addresses are tried.
_ROUNDS = Backoff(0.2, 5.0)


def check_host_name(links: object, address: str) -> None:
    """Raise ParseError if the transport `links` knows that the address has a host name that cannot exist.

    Such a name has an empty label, or a label of over 63 characters. If the log has it, the member is unreachable.
    """
    if isinstance(links, DialingTransport):
        links._check_address(address)


async def override_address(
    table: DialingTransport,
    node_id: NodeId,
    logged: str,
    *,
    check: Callable[[Introduction], None],
    is_current: Callable[[], bool],
    may_dial: Callable[[str], Awaitable[bool]],
) -> None:
    """Give a transport a member's address from the log, by the rule of this module.

    Args:
        logged: the member's address in the log.
        check: raises OrbitError if an answer is not from this member.
        is_current: returns whether the log still has that address.
        may_dial: gets the program's address, and returns whether it may be tried now.
    """

    async def answers_at(address: str) -> bool:
        try:
            check(await table._ask_at(node_id, address))
        except OrbitError:
            return False
        return True

    await table.update_node_address(node_id, logged)
    if host_and_port(table._given.get(node_id) or logged) == host_and_port(logged):
        return
    given = table._given.pop(node_id)
    _log.warning(
        "the log's address of %s, %s, overrides the transport's, %s, once the member answers there. "
        "If the log's address is outdated, call `move_node` on the leader",
        node_id,
        logged,
        given,
    )
    dialled = logged
    for rounds in count(1):
        is_settled = await answers_at(logged)
        chosen = given if not is_settled and await may_dial(given) and await answers_at(given) else logged
        if not is_current() or table.addresses().get(node_id) != dialled:
            return  # the log or the program has named another address meanwhile
        dialled = chosen
        await table.update_node_address(node_id, dialled)
        if is_settled:
            return
        await asyncio.sleep(_ROUNDS.after(rounds, 0.5))


def host_and_port(address: str) -> str:
    """Return an address without its scheme, for comparing."""
    return address.rpartition("://")[2].rstrip("/")
