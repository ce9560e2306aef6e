"""The caller's side of `orbit.lite.Subscriptions`."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Final

from orbit_lite import codec
from orbit_lite.actors.model.updates import Kind, Topic, Update
from orbit_lite.actors.wire.calls import with_forwards, write_call
from orbit_lite.codec.plan import raw_state
from orbit_lite.errors import (
    ClusterError,
    OrbitError,
)
from orbit_lite.rpc import Cardinality, ConnectionPool, Unimplemented, deadline_scope
from orbit_lite.services.callers import caller_metadata
from orbit_proto.orbit import lite

WATCH: Final = "/orbit.lite.Subscriptions/Watch"
_EVENTS: Final = "/orbit.lite.Subscriptions/Events"
_CONTENTS: Final = [(kind.value, kind) for kind in (Kind.EVENT, Kind.DRAFT, Kind.VALUE)]

_read_update = codec.decoder_of(lite.SubscriptionUpdate)


async def subscribe_at(pool: ConnectionPool, url: str, topic: Topic, forwards: int = 0) -> AsyncGenerator[Update, None]:
    """Subscribe to a topic at the node with this URL, and yield its updates without a time limit.

    Start iterating at once, and close the generator in the same task.

    Args:
        forwards: how often nodes have forwarded the subscription. 0 for a client.
    """
    request = write_call(topic.actor, topic.method, topic.arguments)
    request += codec.encode(lite.SubscribeRequest(after=topic.after, with_drafts=topic.with_drafts))
    with deadline_scope(None, inherit=False):
        calling = (
            pool._for_streams()
            .channel(url, retry=False)
            .request(
                WATCH if topic.method else _EVENTS,
                Cardinality.UNARY_STREAM,
                bytes,
                bytes,
                metadata=caller_metadata() if forwards else None,
            )
        )
        try:
            async with calling as replies:
                await replies.send_message(with_forwards(request, forwards), end=True)
                async for wire in replies:
                    fields = raw_state(_read_update(wire))
                    for name, kind in _CONTENTS:
                        if name in fields:
                            yield Update(kind, fields.get("cursor", ""), fields[name], wire)
                            break
                    else:
                        yield Update(Kind.BEGIN, fields.get("cursor", ""))
        except OrbitError as error:
            if error.orb_code != Unimplemented.orb_code:
                raise
            problem = "the node runs a release without subscriptions: upgrade it"
            raise ClusterError(problem, retryable=True, peer=error.peer) from error
