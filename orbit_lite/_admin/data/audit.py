"""The audit records: which operator has changed which actors.

Each command has one, as the state of an actor that no class hosts. It is part of each commit of the command, so it
counts exactly what has changed, on every store, and backups have it.
"""

from __future__ import annotations

import secrets
from typing import Final, cast

from orbit_lite.model import AddressableReference, Records, StringKey
from orbit_lite.model._rows import ActorPage, ScanActors
from orbit_lite.model.json import parse_json, write_json
from orbit_lite.rpc import current_call
from orbit_proto.orbit import lite

#: The type of these actors.
AUDIT: Final = "$audit"
#: Actors that a record names, and the characters of its texts.
MOST_NAMED: Final = 20
_LONGEST: Final = 1_000
_FIELDS: Final = ("at_ms", "operator", "action", "count", "actors", "is_complete")


def operator_of_call(user: str = "") -> str:
    """Return who makes the current call. user: the name that a caller without a certificate has given."""
    call = current_call()
    if call is not None and call.identity is not None:
        return call.identity.name
    return f"{user or 'somebody'} at {'this node' if call is None else call.peer}"


def new_audit_record(operator: str, action: str, now_ms: int) -> lite.AuditRecord:
    """Return the record of a command that begins. Ids sort by time."""
    return lite.AuditRecord(f"{now_ms:015}-{secrets.token_hex(4)}", now_ms, operator[:_LONGEST], action[:_LONGEST])


def audit_actor(id: str) -> AddressableReference:
    """Return the actor that has a record."""
    return AddressableReference(AUDIT, StringKey(id))


def audit_state(record: lite.AuditRecord) -> bytes:
    """Return a record as it is stored. Readers ignore fields that they do not know."""
    return write_json({name: getattr(record, name) for name in _FIELDS}).encode()


async def audit_page(records: Records, limit: int, before: str) -> lite.ListAuditResponse:
    """Return records, the newest first; see ListAuditRequest. Raises OrbitError."""
    question = ScanActors(AUDIT, after=audit_actor(before) if before else None, limit=limit, is_reversed=True)
    [page] = cast("list[ActorPage]", await records.read([question], is_fresh=True))
    stored = [(str(saved.actor.key.value), parse_json(saved.state)) for saved in page.actors]
    found = [lite.AuditRecord(id, **{name: fields[name] for name in _FIELDS}) for id, fields in stored]
    return lite.ListAuditResponse(found, page.has_more)
