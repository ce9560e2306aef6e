"""Audit records, which show which operator has changed which actors.

Each command has one record, saved as the state of an actor that no class hosts. Every commit of the command also
updates the record. So the record counts exactly the actors that have changed, on every store, and backups include it.
"""

from __future__ import annotations

import secrets
from typing import Final, cast

from orbit_lite.model import AddressableReference, StringKey
from orbit_lite.model.json import parse_json, write_json
from orbit_lite.model.records import Records
from orbit_lite.model.rows import ActorPage, ScanActors
from orbit_proto.orbit import lite

#: The type of the actors that store audit records.
AUDIT: Final = "$audit"
#: The most actors that a record names, and the most characters in each of its texts.
MOST_NAMED: Final = 20
_LONGEST: Final = 1_000
_FIELDS: Final = ("at_ms", "operator", "action", "count", "actors", "is_complete")


def new_audit_record(operator: str, action: str, now_ms: int) -> lite.AuditRecord:
    """Return a new audit record for a command that is starting. The ids of records sort by time."""
    return lite.AuditRecord(f"{now_ms:015}-{secrets.token_hex(4)}", now_ms, operator[:_LONGEST], action[:_LONGEST])


def audit_actor(id: str) -> AddressableReference:
    """Return the reference of the actor that stores the audit record with this id."""
    return AddressableReference(AUDIT, StringKey(id))


def audit_state(record: lite.AuditRecord) -> bytes:
    """Encode an audit record as the JSON that is stored. Readers ignore fields that they do not know."""
    return write_json({name: getattr(record, name) for name in _FIELDS}).encode()


async def audit_page(records: Records, limit: int, before: str) -> lite.ListAuditResponse:
    """Return up to `limit` audit records, the newest first. Raises OrbitError.

    Args:
        before: return only records older than the record with this id. Empty starts at the newest record.
    """
    question = ScanActors(AUDIT, after=audit_actor(before) if before else None, limit=limit, is_reversed=True)
    [page] = cast("list[ActorPage]", await records.read([question], is_fresh=True))
    stored = [(str(saved.actor.key.value), parse_json(saved.state)) for saved in page.actors]
    found = [lite.AuditRecord(id, **{name: fields[name] for name in _FIELDS}) for id, fields in stored]
    return lite.ListAuditResponse(found, page.has_more)
