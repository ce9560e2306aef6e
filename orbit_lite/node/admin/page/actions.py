"""Carries out an operator's requests on the admin page: changes to the cluster, and browsing and calling actors.

Keys, states and values go to the page as text, since JavaScript would round large integers.

An operator may call methods without the role `client`. The node logs an operator's actions, and audits each such call.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from decimal import Decimal
from functools import partial

from orbit_lite.actors.admin.editor import Editor
from orbit_lite.actors.admin.records import OWN_TYPES, RecordsAdministration
from orbit_lite.actors.runs.reading import latest_rows
from orbit_lite.actors.state import show_state
from orbit_lite.actors.store.keys import value_of
from orbit_lite.actors.turns.declared import position_of_key, positions_in
from orbit_lite.actors.values.arguments import parse_arguments, render_arguments, split_stamps
from orbit_lite.converters.json_text import load_json
from orbit_lite.errors import ClusterError, ConversionError, Executed, OrbitError, ParseError, quote
from orbit_lite.model import AddressableReference, Identity, InvocationRequest, NodeId, RecordedCall
from orbit_lite.model.actor_text import actor_from_text, actor_to_text
from orbit_lite.model.labels import actor_from_label, actor_label, text_label
from orbit_lite.model.messages import is_internal
from orbit_lite.model.rows import ScanRows
from orbit_lite.node.admin.node import Node
from orbit_lite.node.admin.status.administration import Administration
from orbit_lite.node.admin.status.purposes import is_parked, next_time_of, purpose_of
from orbit_lite.rpc.context import CallContext, Peer, call_scope
from orbit_lite.rpc.wire.metadata import NOTHING
from orbit_lite.services.callers import check_invocation
from orbit_lite.services.raft.admin import RaftAdminClient

_log = logging.getLogger("orbit_lite.node")

_TRANSFER_TIMEOUT = 10.0  # seconds
#: Maximum number of parked calls that one request retries.
_MOST_RETRIED = 100
#: Actors, rows or scheduled calls in one answer.
_PAGE = 20
_TIMEOUT = 30.0  # seconds
#: How the headers of collections begin.
_LIST, _DICT = b'["list"', b'["dict"'

_Document = dict[str, object]


async def perform(node: Node, records: RecordsAdministration, operator: str, request: Mapping[str, str]) -> str:
    """Carry out an authorized request from the admin page: sign in, transfer the leadership, or retry parked calls.

    Log the request, and return a sentence for the operator. None of these changes can lose data. Raises OrbitError.
    """
    match request:
        case {"do": "sign-in"}:
            outcome = f"Signed in as {quote(operator)}."
        case {"do": "lead", "node": name}:
            await _transfer_leadership(node, NodeId.parse(name))
            outcome = f"{quote(name)} leads now."
        case {"do": "retry-call", "actor": address, "name": name}:
            actor = actor_from_text(address)
            call = f"the call {quote(text_label(name))} of {_name(actor)}"
            if not await records.retry(actor, name, only_parked=True):
                raise ClusterError(f"{call} is not parked")
            outcome = f"You have retried {call}."
        case {"do": "retry"}:
            retried = await records.retry_parked(_MOST_RETRIED)
            more = " More may be parked: retry again." if retried == _MOST_RETRIED else ""
            outcome = f"Parked calls retried: {retried}.{more}"
        case _:
            actions = "sign-in, lead, retry, retry-call, retry-run, resume-run, cancel-run or resume-queue"
            raise ParseError(f"expected do={actions}, with their fields")
    _log.info("operator %s on the admin page: %s", quote(operator), outcome)
    return outcome


def as_operator(operator: Identity, path: str) -> AbstractContextManager[object]:
    """Return a context manager in which code runs as if the operator had called the gRPC method `path`."""
    return call_scope(CallContext(path, Peer("127.0.0.1"), NOTHING, identity=operator))


async def _transfer_leadership(node: Node, target: NodeId) -> None:
    consensus = node.consensus
    if (leader := consensus.get_leader()) is None:
        raise ClusterError("the cluster has no leader: `orbit-lite doctor` says why")
    if leader == target:
        return
    if consensus.is_leader():
        await consensus.transfer_leadership(target, timeout=_TRANSFER_TIMEOUT)
    else:
        channel = node.pool.channel(consensus.get_address(leader), retry=False)
        await RaftAdminClient(channel).transfer(target, timeout=_TRANSFER_TIMEOUT)


class Browsing:
    """Answers the admin page's requests to list, show and call actors."""

    def __init__(self, node: Node, records: RecordsAdministration, editor: Editor) -> None:
        self._editor = editor
        self._node = node
        self._records = records

    async def serve(self, operator: Identity, request: Mapping[str, str]) -> _Document:
        """Answer the admin page's request to list, show or call actors. Raises OrbitError.

        The caller must already have authorized the request.
        """
        match request:
            case {"do": "types"}:
                return {"types": await self._records.types()}
            case {"do": "find", "type": actor_type, "prefix": prefix, "after": after}:
                return await self._find(actor_type, prefix, actor_from_text(after) if after else None)
            case {"do": "show", "actor": actor}:
                return await self._show(actor_from_text(actor))
            case {"do": "rows", "actor": actor, "collection": collection, "after": after}:
                return await self._rows(actor_from_text(actor), collection, after)
            case {"do": "call", "actor": actor, "method": method, "arguments": arguments}:
                return await self._call(operator, actor_from_text(actor), method, arguments)
        raise ParseError("expected do=types, find, show, rows or call, with their fields")

    async def _find(self, actor_type: str, prefix: str, after: AddressableReference | None) -> _Document:
        """Return a page of the actors whose key begins with `prefix`, after those that have it as their label."""
        labelled = await self._labelled([prefix, f"{actor_type}:{prefix}"])
        found = await self._records.find(actor_type, prefix, _PAGE + 1, after)
        others = [actor for actor in found[:_PAGE] if actor not in labelled]
        shown = [*labelled, *others] if after is None else others
        return {
            "items": [{"address": actor_to_text(actor), "name": _name(actor)} for actor in shown],
            "cursor": actor_to_text(found[_PAGE - 1]) if len(found) > _PAGE else "",
        }

    async def _labelled(self, labels: list[str]) -> list[AddressableReference]:
        """Return the saved actors that have these labels. Skip the texts that are no label."""
        actors = []
        for label in labels:
            with suppress(ParseError):
                actors.append(actor_from_label(label))
        saved = []
        for actor in actors:
            _, _, state = await self._records.record(actor) or (0, 0, None)
            if state is not None and actor.addressable_type not in OWN_TYPES:
                saved.append(actor)
        return saved

    async def _show(self, actor: AddressableReference) -> _Document:
        report = await Administration(self._node, self._records).actor(actor)
        hosted = self._node.actors.registry.get(actor.addressable_type)
        methods = [] if hosted is None else [one for one in hosted.methods.values() if "$" not in one.name]
        return {
            "name": _name(actor),
            "home": report.home,
            "silent": report.silent,
            "version": report.version,
            "bytes": report.state_bytes,
            "state": indented(json.loads(report.state)) if report.state else "",
            "collections": [
                {"name": name, "count": len(positions_in(one.header)) if one.header.startswith(_LIST) else one.size}
                for name, one in sorted((await self._records.spaces(actor)).items())
                if one.header.startswith((_LIST, _DICT))
            ],
            "calls": [_scheduled(recorded) for recorded in report.calls],
            "methods": {one.name: one.parameters for one in methods if not one.gives_many},
        }

    async def _rows(self, actor: AddressableReference, collection: str, after: str) -> _Document:
        space = (await self._records.spaces(actor)).get(collection)
        if space is None or not space.header.startswith((_LIST, _DICT)):
            raise ClusterError(f"{_name(actor)} has no collection {quote(collection)!r}")
        try:
            start = bytes.fromhex(after) + b"\0" if after else b""
        except ValueError as error:
            raise ParseError(f"{quote(after)!r} is no cursor of rows") from error
        question = partial(ScanRows, space=collection, start=start, limit=_PAGE)
        page = await latest_rows(self._node.actors.transactions.records, actor, question)
        items = [
            {
                "key": str(position_of_key(key)) if space.header.startswith(_LIST) else _key_text(value_of(key)),
                "value": json.dumps(json.loads(show_state(data, None))["value"], ensure_ascii=False),
            }
            for key, data in page.rows
            if data is not None
        ]
        return {"items": items, "cursor": page.rows[-1][0].hex() if page.has_more else ""}

    async def _call(self, operator: Identity, actor: AddressableReference, method: str, arguments: str) -> _Document:
        """Call an actor's method as the operator, so that the access rules apply and the method sees its caller."""
        try:
            values = load_json("arguments", f"[{arguments}]")
        except ConversionError as error:
            raise ParseError('write the arguments as JSON with commas between them, such as 100, "text"') from error
        if not isinstance(values, list) or is_internal(InvocationRequest(actor, method)):
            raise ParseError(f"only nodes call {quote(method)}")
        with as_operator(operator, "/orbit.lite.Actors/Invoke"):
            request = InvocationRequest(actor, method, render_arguments(values))
            values = parse_arguments(check_invocation(request, self._node.protection.allow).arguments)
            await self._editor.note(operator.name, f"call {method} on the admin page", actor)
            try:
                return {"result": indented(await self._node.actors.invoke(actor, method, values, timeout=_TIMEOUT))}
            except OrbitError as error:
                doubt = " The method may have run." if error.executed is Executed.MAYBE else ""
                return {"problem": f"{error.message} ({error.orb_code}){doubt}"}


def _name(actor: AddressableReference) -> str:
    return quote(actor_label(actor), 2000)


def indented(value: object) -> str:
    """Return a value as indented JSON, with non-ASCII characters unescaped."""
    return json.dumps(value, ensure_ascii=False, indent=2)


def _key_text(key: object) -> str:
    if isinstance(key, tuple):
        return f"({', '.join(map(_key_text, key))})"
    return f"{key:f}" if isinstance(key, Decimal) else repr(key) if isinstance(key, str | bytes) else str(key)


def _scheduled(recorded: RecordedCall) -> _Document:
    call = recorded.call
    action = purpose_of(call) or f"{call.method}({split_stamps(call.arguments)[0][1:-1]})"
    return {
        "name": call.name,
        "call": f"{_name(call.target)} {action}",
        "at": next_time_of(recorded),
        "is_parked": is_parked(recorded),
        "every": call.every,
        "attempts": recorded.attempts,
        "problem": recorded.problem,
    }
