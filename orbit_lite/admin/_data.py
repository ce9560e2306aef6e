"""`orbit.lite.Data`: operators see who has changed saved data, and nodes hold actors for such a change."""

from __future__ import annotations

from functools import partial

from orbit_lite._part import Part
from orbit_lite.admin._audit import audit_page
from orbit_lite.admin._editor import Editor
from orbit_lite.admin._node import Node
from orbit_lite.durable._journal import Journal
from orbit_lite.durable._store import Store
from orbit_lite.rpc import current_call
from orbit_lite.services.callers import check_node, refuse_remote
from orbit_proto.orbit import lite

__all__ = ["DataService"]


class DataService(lite.DataBase):
    """The service of one node, and its `editor`."""

    def __init__(self, node: Node, journal: Journal, store: Store) -> None:
        self.editor = Editor(node, journal, store)
        self.part = Part("data", services=[self], close=self.editor.fences.close)
        self._journal = journal
        self._check_caller = partial(refuse_remote, allow=node.config.allow_remote_drain)

    async def list_audit(self, list_audit_request: lite.ListAuditRequest) -> lite.ListAuditResponse:
        self._check_caller("see audit records")
        return await audit_page(self._journal, list_audit_request.limit, list_audit_request.before)

    async def hold(self, hold_request: lite.HoldRequest) -> lite.HoldResponse:
        check_node(current_call())
        await self.editor.fences.hold(hold_request)
        return lite.HoldResponse()

    async def release(self, hold_request: lite.HoldRequest) -> lite.HoldResponse:
        check_node(current_call())
        await self.editor.fences.release(hold_request)
        return lite.HoldResponse()
