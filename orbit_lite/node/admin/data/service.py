"""`orbit.lite.Data`: operators export and import saved data, and read the audit records.

Nodes also call this service, to pause actors while an operator edits them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import ExitStack, aclosing
from dataclasses import replace
from functools import partial

from orbit_lite._base.background import Tasks
from orbit_lite.actors.admin.audit import audit_page
from orbit_lite.actors.admin.editor import Editor
from orbit_lite.actors.store.journal import Journal
from orbit_lite.actors.store.ports import Store
from orbit_lite.errors import DrainingError, OrbitError, ParseError
from orbit_lite.node.admin.data.fences import Fences
from orbit_lite.node.admin.node import Node
from orbit_lite.node.part import Part
from orbit_lite.rpc import current_call
from orbit_lite.services.callers import check_node, refuse_remote
from orbit_proto.orbit import lite

_log = logging.getLogger("orbit_lite.node")

#: Seconds between two reports of an import's progress.
_REPORTS = 0.25


def operator_of_call(user: str = "") -> str:
    """Return the name of the operator who makes the current gRPC call, for an audit record.

    Args:
        user: the name that the caller claims to have. It is used only if the caller has no certificate.
    """
    call = current_call()
    if call is not None and call.identity is not None:
        return call.identity.name
    return f"{user or 'somebody'} at {'this node' if call is None else call.peer}"


class DataService(lite.DataBase):
    """Implements the gRPC service `orbit.lite.Data` on one node, and owns its `Editor` and its `Fences`."""

    def __init__(self, node: Node, journal: Journal, store: Store) -> None:
        self.fences = Fences(node, journal)
        self.editor = Editor(node.actors, node.directory.members, self.fences, journal, store)
        self.part = Part("data", services=[self], close=self._close)
        self._imports = Tasks()
        self._check_caller = partial(refuse_remote, allow=node.config.allow_remote_drain)

    async def _close(self) -> None:
        await self._imports.cancel()
        await self.fences.close()

    async def export(self, export_request: lite.ExportRequest) -> AsyncIterator[lite.ExportChunk]:
        from orbit_lite.actors.admin.exporting import exported_chunks  # noqa: PLC0415  (most nodes never need it)

        self._check_caller("export actors")
        chosen = export_request.types, export_request.actors
        async with aclosing(exported_chunks(self.editor.journal, self.editor.store, *chosen)) as chunks:
            async for chunk in chunks:
                yield chunk

    async def import_(
        self, import_request_iterator: AsyncIterator[lite.ImportRequest]
    ) -> AsyncIterator[lite.ImportProgress]:
        from orbit_lite.actors.admin.importing import Import  # noqa: PLC0415  (most nodes never need it)

        self._check_caller("import actors")
        requests, failures = aiter(import_request_iterator), list[OrbitError]()
        request = options = await anext(requests, lite.ImportRequest())
        operator, work = operator_of_call(options.user), Import(self.editor, options)

        async def finish() -> None:
            try:
                await work.check()
                if not options.dry_run:
                    await work.commit(operator)
            except OrbitError as error:
                failures.append(error)
                if work.progress.is_accepted:  # the caller may have left
                    _log.error("%s", error.message)

        with ExitStack() as stack:
            stack.callback(work.close)
            await work.take(request.data, is_last=request.is_last)
            while not request.is_last:
                if (following := await anext(requests, None)) is None:
                    raise ParseError("the file has not arrived whole. Nothing was imported")
                request = following
                await work.take(request.data, is_last=request.is_last)
                yield replace(work.progress)
            stack.pop_all()
        task = self._imports.spawn(finish(), "import")
        task.add_done_callback(lambda _: work.close())
        while not task.done():
            await asyncio.wait([task], timeout=_REPORTS)
            yield replace(work.progress)
        if failures:
            raise failures[0]
        if task.cancelled():
            raise DrainingError("the node has stopped: import the file again with --replace")
        task.result()
        yield work.progress

    async def list_audit(self, list_audit_request: lite.ListAuditRequest) -> lite.ListAuditResponse:
        self._check_caller("see audit records")
        return await audit_page(self.editor.journal, list_audit_request.limit, list_audit_request.before)

    async def hold(self, hold_request: lite.HoldRequest) -> lite.HoldResponse:
        check_node(current_call())
        await self.fences.hold(hold_request)
        return lite.HoldResponse()

    async def release(self, hold_request: lite.HoldRequest) -> lite.HoldResponse:
        check_node(current_call())
        await self.fences.release(hold_request)
        return lite.HoldResponse()
