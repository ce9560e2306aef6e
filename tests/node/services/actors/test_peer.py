"""One node as its callers see it: which protocol a call takes, and when it is resent."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Any

import pytest

from orbit_lite.actors.wire.calls import write_call, write_result
from orbit_lite.errors import InvocationFailed, OrbitError, Status
from orbit_lite.model import AddressableReference
from orbit_lite.node.services.actors.peer import INVOKE, ActorPeer
from orbit_lite.rpc import Channel, Unimplemented
from orbit_lite.services import ActorsService

CALL = write_call(AddressableReference.of("T", "k"), "m", "[]")


class Scripted(ActorsService):
    """Raises the given errors, one for each call, and answers the calls after that."""

    def __init__(self, *errors: OrbitError) -> None:
        self.errors = list(errors)

    async def invoke(self, data: bytes) -> bytes:  # type: ignore[override]
        if self.errors:
            raise self.errors.pop(0)
        return write_result("1")


async def peer_of(service: Scripted, serve: Any, stack: AsyncExitStack) -> ActorPeer:
    server = await serve(service)
    peer = ActorPeer(await stack.enter_async_context(Channel("127.0.0.1", server.port)))
    stack.push_async_callback(peer.close)
    return peer


async def test_a_node_without_either_service_is_asked_once_in_each_way_and_may_be_replaced(
    serve: Any, stack: AsyncExitStack
) -> None:
    peer = await peer_of(Scripted(Unimplemented("no such service")), serve, stack)
    with pytest.raises(Unimplemented) as refused:
        await peer.invoke(CALL, timeout=30.0)
    assert refused.value.method == "T.m"
    assert await peer.invoke(CALL, timeout=30.0) == write_result("1")


async def test_an_actor_that_lacks_the_method_does_not_send_callers_to_the_stream(
    serve: Any, stack: AsyncExitStack
) -> None:
    peer = await peer_of(Scripted(InvocationFailed("no such method", code=Status.UNIMPLEMENTED)), serve, stack)
    with pytest.raises(InvocationFailed, match=r"no such method .* method T\.m"):
        await peer.invoke(CALL, timeout=30.0)


@pytest.mark.parametrize(("method", "named"), [(INVOKE, "T.m"), (None, "T.m"), ("Other.m", "Other.m")])
async def test_an_error_names_the_actors_method(
    serve: Any, stack: AsyncExitStack, method: str | None, named: str
) -> None:
    error = OrbitError("failed", method=method)
    assert not (await peer_of(Scripted(), serve, stack)).must_resend(CALL, error)
    assert error.method == named
