"""`orbit.lite.Queries`: finds saved actors for clients in any language, and for nodes that do not host their type."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from time import monotonic
from typing import Any, cast

from orbit_lite.actors.queries.query import (
    Asked,
    Condition,
    Finder,
    Found,
    IndexStatus,
    ListIndexes,
    Match,
    Search,
)
from orbit_lite.actors.runs.query import FindRuns
from orbit_lite.converters import AddressableReferenceConverter
from orbit_lite.converters.derived import Converter, Field
from orbit_lite.converters.forms import Form
from orbit_lite.converters.presence import fields, optional
from orbit_lite.errors import (
    AddressableNotFound,
    ClusterError,
    Executed,
    IndexNotReady,
    InvalidQuery,
    NetworkError,
    OrbitError,
    Status,
    quote,
)
from orbit_lite.model import AddressableReference, Int32Key, Int64Key, NodeView, NoKey, StringKey
from orbit_lite.node.services.actors.service import for_caller
from orbit_lite.rpc import ConnectionPool, current_call, current_deadline
from orbit_lite.services.callers import AllowCall
from orbit_proto.orbit import lite

#: Metadata of a query that a node has forwarded. The receiver does not forward the query again.
_FORWARDED = "orbit-forwarded"
_ID_FIELDS: Mapping[Any, str] = {StringKey: "key", Int64Key: "number", Int32Key: "short_number"}


class _ConditionConverter(Converter[Condition, lite.FindCondition]):
    comparison = Field(form=Form(str, lambda comparison: comparison or "eq"))


class _SearchConverter(Converter[Search, lite.FindRequest]):
    actor_type = Field("type")


class QueriesService(lite.QueriesBase):
    """The gRPC service that searches the saved states of actors, and lists their indexes and their workflow runs.

    Args:
        allow: raises AuthenticationError if the caller may not query an actor type.
        allow_call: raises AuthenticationError if the caller may not see the runs of a workflow method. It returns the
            caller if the caller may see only the runs that it has launched.
    """

    def __init__(self, finder: Finder, allow: Callable[[str], None], allow_call: AllowCall | None = None) -> None:
        self._allow_call = allow_call
        self._finder = finder
        self._allow = allow

    async def find(self, find_request: lite.FindRequest) -> lite.FindResponse:
        asked = _SearchConverter.from_proto(find_request)
        found: Found = await self._answer(asked)
        matches = [
            _match(actor, record=state) if asked.as_saved else _match(actor, state=state.decode(), problem=problem)
            for actor, state, problem in found.matches
        ]
        return lite.FindResponse(matches, found.count, found.cursor)

    async def list_indexes(self, list_indexes_request: lite.ListIndexesRequest) -> lite.ListIndexesResponse:
        indexes = await self._answer(ListIndexes(list_indexes_request.type, list_indexes_request.with_duplicates))
        return lite.ListIndexesResponse([_index(index) for index in indexes])

    async def find_runs(self, find_runs_request: lite.FindRunsRequest) -> lite.ListRunsResponse:
        asked, references = find_runs_request, AddressableReferenceConverter
        only = optional(fields(asked), "actor", references.from_proto)
        name = asked.type if only is None else only.addressable_type
        if not name or not asked.method:
            raise InvalidQuery("a listing of runs needs a type and a method")
        launcher = self._allow_call and self._allow_call(name, f"{asked.method}$status")
        own = launcher.name if launcher else None
        found, cursor = await self._answer(FindRuns(name, asked.method, only, asked.statuses, asked.after, 0, own))
        runs = [lite.Run(references.to_proto(actor), run.id, run.method, run.status) for actor, run in found]
        return lite.ListRunsResponse(runs, cursor)

    async def _answer(self, question: Asked) -> Any:
        deadline = current_deadline()
        try:
            if not isinstance(question, FindRuns) or question.actor is None:  # else it reveals no actor's key
                self._allow(question.actor_type)
            return await self._finder._query(question, timeout=None if deadline is None else deadline.at - monotonic())
        except OrbitError as error:
            error.executed = Executed.NO
            raise for_caller(error)  # noqa: B904  # it is the same error


def _index(index: IndexStatus) -> lite.FieldIndex:
    duplicates = [_match(actor) for pair in index.duplicates for actor in pair]
    return lite.FieldIndex(index.field, index.is_unique, index.is_ready, index.problem, duplicates)


def _match(actor: AddressableReference, **rest: Any) -> lite.FindMatch:
    if (name := _ID_FIELDS.get(type(actor.key))) is not None:
        rest[name] = actor.key.value
    return lite.FindMatch(**rest)


async def ask_node(channel: Any, question: Asked, timeout: float, **options: Any) -> Any:
    """Send a query to the node behind `channel`, and return the answer in the form that `Finder.query` returns.

    If the query fails, the error's `executed` is set to NO. A query changes nothing, so it is always safe to repeat.
    """
    stub, name = lite.QueriesStub(channel), question.actor_type

    def actor(match: lite.FindMatch) -> AddressableReference:
        keys = (kind(getattr(match, field)) for kind, field in _ID_FIELDS.items() if hasattr(match, field))
        return AddressableReference(name, next(keys, NoKey()))

    try:
        if isinstance(question, Search):
            page = await stub.find(_SearchConverter.to_proto(question), timeout=timeout, **options)
            matches = [Match(actor(one), one.record or one.state.encode(), one.problem) for one in page.matches]
            return Found(matches, page.count, page.cursor)
        if isinstance(question, FindRuns):
            asked = lite.FindRunsRequest(name, question.method, statuses=[*question.statuses], after=question.after)
            if question.actor is not None:
                asked.actor = AddressableReferenceConverter.to_proto(question.actor)
            found = await stub.find_runs(asked, timeout=timeout, **options)
            return [(AddressableReferenceConverter.from_proto(run.actor), run) for run in found.runs], found.cursor
        request = lite.ListIndexesRequest(name, cast(ListIndexes, question).with_duplicates)
        listed = await stub.list_indexes(request, timeout=timeout, **options)
    except OrbitError as error:
        if error.code is Status.UNIMPLEMENTED:
            problem = "the node runs a release without queries: upgrade it"
            raise ClusterError(problem, retryable=True, peer=error.peer) from error
        error.executed = Executed.NO
        raise
    pairs = [(one, [*map(actor, one.duplicates)]) for one in listed.indexes]
    return [
        IndexStatus(one.field, one.is_unique, one.is_ready, one.problem, [*zip(flat[::2], flat[1::2], strict=False)])
        for one, flat in pairs
    ]


async def ask_host(
    members: Callable[[], Sequence[NodeView]], pool: ConnectionPool, question: Asked, timeout: float
) -> Any:
    """Forward a query over the saved states of an actor type to a node that hosts that type. Return its answer.

    This is necessary if this node lacks the actor's class, because the saved states cannot be read without the class.
    """
    call, deadline = current_call(), monotonic() + timeout
    failure: OrbitError = AddressableNotFound(quote(question.actor_type))
    if call is not None and _FORWARDED in call.metadata:
        raise failure
    for view in members():
        if view.is_active and not view.is_self and question.actor_type in view.node.capabilities.addressable_types:
            channel = pool.channel(view.node.url, retry=False)
            try:
                return await ask_node(channel, question, max(0.0, deadline - monotonic()), metadata={_FORWARDED: "1"})
            except IndexNotReady:
                raise
            except (NetworkError, ClusterError) as error:
                failure = error
    raise failure
