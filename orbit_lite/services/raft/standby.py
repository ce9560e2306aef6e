"""Connects a link's lanes before their first request. `orbit_lite.raft.members.standby` says when, and why."""

from __future__ import annotations

from orbit_lite.errors import OrbitError
from orbit_lite.raft import RaftConsensus
from orbit_lite.raft.trust import check_founding, check_peer
from orbit_lite.services.raft.links import _WHO, Lane, PeerLink, Purpose

_PURPOSES = Purpose.CONSENSUS, Purpose.ENTRIES, Purpose.CLIENTS
#: Seconds of silence after which a connection is tested. A tunnel may forget it, and still answer TCP's probes.
_QUIET = 30.0


async def stand_by(link: PeerLink, us: RaftConsensus) -> None:
    """Connect the lanes that an election and its first writes need, unless they are in use. Raises OrbitError.

    One call on each connection shows the peer's server that the connection is Raft's, so that a drain keeps it. The
    answer earns no trust, and saves no store: a lane's first request still checks the peer's identity.

    The call is repeated on a connection that has been silent for `_QUIET` seconds. If it times out, the connection is
    closed, and the next attempt dials again.
    """
    for purpose in _PURPOSES:
        lane = link._lane(purpose)
        if _is_in_use(lane) or _was_heard_lately(lane):
            continue
        if not lane.channel.is_connected:
            await lane.channel.connect()
        try:
            with link._watching(lane):
                said = await link._told(lane.channel.unary_unary(*_WHO))
            check_peer(said, us.cluster_id, link.node_id, us.store.peers().get(link.node_id))
            check_founding(link.node_id, said.founding, us.founding)
        except OrbitError:
            _drop_if_unused(link, lane)
            raise


def stand_down(link: PeerLink) -> None:
    """Close the connections that no request has used."""
    for purpose in _PURPOSES:
        if purpose in link._lanes:
            _drop_if_unused(link, link._lanes[purpose])


def _drop_if_unused(link: PeerLink, lane: Lane) -> None:
    if not _is_in_use(lane) and not lane.is_identified:
        link._drop(lane)


def _was_heard_lately(lane: Lane) -> bool:
    connection = lane.channel._orbit_connector.connection
    if connection is None or not lane.channel.is_connected:
        return False
    return connection.loop.time() - connection.last_received < _QUIET


def _is_in_use(lane: Lane) -> bool:
    return lane.open_requests > 0 or lane.is_carrying
