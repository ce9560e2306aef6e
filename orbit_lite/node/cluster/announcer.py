"""Tells the other nodes who we are, and learns who they are.

A node trusts only the answers to its own calls. It repeatedly tells each peer who it is, and puts the answer into the
table of members. An incoming announcement only says where to ask: the address in it must answer as the same node of the
same cluster, in the same incarnation. Nobody can take a name from a running node: as long as the address that has the
name answers, we refuse the other one.

Every peer has a task of its own, so a slow or dead peer delays no other. We learn further nodes from each peer
(`ListNodes`), so one seed is enough to join. We never drop a seed. We drop a learned address when it never answers, or
when its member has been forgotten.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import time
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import KW_ONLY, dataclass, field

from orbit_lite._base.background import Tasks
from orbit_lite._base.runtime.outcomes import gather
from orbit_lite.directory.announced.table import MemberTable, Observation
from orbit_lite.errors import ClusterError, OrbitError, OverloadedError, quote
from orbit_lite.model import NodeId, NodeInfo, NodeStatus
from orbit_lite.node.admin.status.client import AdminClient
from orbit_lite.node.admin.status.reports import Announcement
from orbit_lite.rpc import ConnectionPool, Endpoint

_log = logging.getLogger("orbit_lite.node.announce")

#: Announcements after which we ask a peer again for the nodes that it knows.
_ASK_EVERY = 10

#: Maximum number of learned addresses that have not answered yet; we learn more when these have answered.
_MOST_UNPROVEN = 64
#: Attempts after which we drop such an address.
_ATTEMPTS = 3

#: Limits on announcements from one host: concurrent checks, and running plus queued checks. The limits are per host, so
#: that one host cannot keep others from joining.
_CHECKS_AT_ONCE = 8
_MOST_CHECKS = 64

#: Timeouts in seconds for an announcement, and for the identity check that the receiver makes meanwhile.
_ANNOUNCEMENT = 5.0
_QUESTION = 1.5


@dataclass(eq=False, repr=False)
class Announcer:
    """Regularly sends this node's description (an `Announcement`) to each known peer, and records their answers.

    Each peer has a task of its own. Call `start` first, `announce_now` whenever the node's status changes, and `close`
    at the end.

    Attributes:
        describe: returns the node's current Announcement.
        table: the table of members, which is updated from the answers.
        interval: seconds between two announcements to one peer. It varies at random by a tenth.
        changed: called with each node that joins, or whose actor types change.
        gone: called with each node that is dropped because it does not answer.
    """

    describe: Callable[[], Announcement]
    table: MemberTable
    pool: ConnectionPool
    _: KW_ONLY
    interval: float
    changed: Callable[[NodeInfo], object] = lambda _: None
    gone: Callable[[NodeId], None] = lambda _: None

    def __post_init__(self) -> None:
        self._peers: dict[str, _Peer] = {}
        self._checks: dict[str, _Checks] = {}  # by the caller's host
        self._tasks = Tasks()
        self._is_closed = False

    # ------------------------------------------------------------ peers

    async def start(self, seeds: Iterable[str], *, timeout: float) -> None:
        """Start announcing, and return once all nodes that the seeds know have been notified.

        Args:
            timeout: return after this many seconds in any case. Seeds that did not answer are retried later.
        """
        for endpoint in seeds:
            self.add(endpoint, is_seed=True)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                # Each peer adds the nodes that it knows before it is told.
                while waiting := [peer.is_told for peer in self._peers.values() if not peer.is_told.is_set()]:
                    await gather(*(told.wait() for told in waiting))

    def add(self, endpoint: str, *, is_seed: bool = False) -> None:
        """Start sending this node's description to `endpoint` regularly.

        Nothing new is started if the endpoint is this node's own, or if it gets the description already.
        """
        if self._is_closed or endpoint == self.describe().node.url:
            return
        if (known := self._peers.get(endpoint)) is not None:
            known.is_seed = known.is_seed or is_seed
            return
        peer = self._peers[endpoint] = _Peer(endpoint, is_seed=is_seed)
        self._tasks.spawn(self._run(peer), f"announce {endpoint}")

    def _learn(self, infos: Iterable[NodeInfo]) -> None:
        """Start announcing this node to the nodes that a peer has listed in `infos`.

        Only their addresses are taken from the peer. Everything else about a node is learned from that node itself.
        """
        unproven = sum(peer.node_id is None and not peer.is_seed for peer in self._peers.values())
        for info in infos:
            if unproven >= _MOST_UNPROVEN:
                return
            if info.url not in self._peers and _is_canonical(info.url):
                self.add(info.url)
                unproven += 1

    def announce_soon(self) -> None:
        """Make the next announcement to each peer happen now, instead of at the end of its interval."""
        for peer in self._peers.values():
            peer.has_news.set()

    async def announce_now(self, timeout: float) -> None:
        """Send this node's description to all peers concurrently, and wait at most `timeout` seconds.

        Failures are not raised.
        """
        attempts = gather(*map(self._announce, self._peers.values()), return_exceptions=True)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await attempts

    async def close(self) -> None:
        """Stop announcing and wait until every task has ended."""
        self._is_closed = True
        self._peers.clear()
        await self._tasks.cancel()

    @property
    def refusal(self) -> str:
        """Why no member admits this node; empty if one does, or if none has answered yet."""
        if any(peer.node_id is not None for peer in self._peers.values()):
            return ""
        return next((peer.refusal for peer in self._peers.values() if peer.refusal), "")

    # ------------------------------------------------------------ one peer

    async def _run(self, peer: _Peer) -> None:
        rounds = 0
        try:
            while True:
                reached = await self._announce(peer)
                if reached and rounds % _ASK_EVERY == 0:
                    await self._ask_for_others(peer)
                rounds += reached
                peer.is_told.set()
                if self._is_hopeless(peer):
                    break
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self.interval * random.uniform(0.9, 1.1)):
                        await peer.has_news.wait()
                peer.has_news.clear()
        finally:
            peer.is_told.set()
        await self._give_up(peer)

    def _is_hopeless(self, peer: _Peer) -> bool:
        if peer.is_seed or not peer.failures:
            return False
        if peer.node_id is None:
            return peer.failures >= _ATTEMPTS
        self.table.advance(time.monotonic())
        return not self.table.is_address(peer.endpoint)

    async def _give_up(self, peer: _Peer) -> None:
        _log.info("%s is given up: it does not answer", quote(peer.endpoint))
        if peer.node_id is not None:
            self.gone(peer.node_id)
        await self.pool.forget(peer.endpoint)
        self._peers.pop(peer.endpoint, None)

    async def _announce(self, peer: _Peer) -> bool:
        """Send this node's description to one peer, once. Return whether the peer has answered."""
        client = AdminClient(self.pool.channel(peer.endpoint, retry=False))
        try:
            answer = await client.announce(self.describe(), timeout=_ANNOUNCEMENT)
            if not self.table._is_seed_at(answer.node.id, peer.endpoint):  # that may be another name for the node
                self._redial_if_stale(peer.endpoint, answer)
            if answer.node.url != peer.endpoint and not peer.is_seed:
                raise ClusterError(f"{quote(answer.node.url)!r} answers there")
            await self._believe(peer.endpoint, answer)
        except OrbitError as error:
            self._note_failure(peer, error)
            return False
        if peer.failures:
            _log.info("announcements to %s arrive again", quote(peer.endpoint), extra={"node": str(answer.node.id)})
        peer.node_id, peer.failures, peer.refusal = answer.node.id, 0, ""
        return True

    def _redial_if_stale(self, url: str, answer: Announcement) -> None:
        """Leave the connections to an address if another node answers, so that the name is looked up again.

        Their running calls go on, because a seed may be a load balancer, or another name for the node.
        """
        if answer.node.url != url:
            self.pool._redial(url)

    def _note_failure(self, peer: _Peer, error: OrbitError) -> None:
        # Only the first failure in a row is news.
        level = logging.DEBUG if peer.failures else logging.WARNING
        _log.log(level, "announcement to %s failed: %s", quote(peer.endpoint), error, extra={"code": error.orb_code})
        peer.failures += 1
        if isinstance(error, ClusterError) and not error.retryable:
            peer.refusal = str(error)
        if peer.node_id is not None:
            self.table.failed(peer.node_id, str(error), now=time.monotonic())

    async def _ask_for_others(self, peer: _Peer) -> None:
        try:
            views = await AdminClient(self.pool.channel(peer.endpoint, retry=False)).nodes(timeout=_ANNOUNCEMENT)
        except OrbitError as error:
            _log.debug("cannot ask %s for its nodes: %s", quote(peer.endpoint), error)
            return
        self._learn(view.node for view in views if view.reachable)

    # ------------------------------------------------------------ who somebody is

    async def hear(self, announcement: Announcement, *, host: str = "") -> None:
        """Admit another node to the cluster, after that node has sent its description in `announcement`.

        First verify the description, by calling the node back at the address that it has announced.

        Args:
            host: the host from which the announcement came. Each host may cause only a few verifications at a time.

        Raises:
            ClusterError: the node is not who it claims to be.
            OverloadedError: too many nodes are announced from that host at once.
        """
        node, incarnation = announcement.node, announcement.incarnation
        own = self.describe()
        if node.id == own.node.id:
            if incarnation != own.incarnation:
                raise _twin(node.id)
            return
        if self.table.is_current(node, incarnation, now=time.monotonic()):
            return
        if not _is_canonical(node.url):
            raise ClusterError(f"node {node.id} announces {quote(node.url)!r}, which is not the address of a node")
        async with self._check(host):
            answer = await self._identify(node.url)
            if answer is None:
                if node.status is NodeStatus.STOPPED:
                    return  # it is leaving, and has closed its port already
                raise ClusterError(
                    f"node {node.id} cannot be reached at {node.url}, the address that it announces: "
                    "advertise one that other nodes can call"
                )
            self._redial_if_stale(node.url, answer)
            if (answer.node.id, answer.incarnation) != (node.id, incarnation):
                raise ClusterError(f"the node at {node.url} is {answer.node.id}, and not the {node.id} announced")
            await self._believe(node.url, answer)
        self.add(node.url)

    @contextlib.asynccontextmanager
    async def _check(self, host: str) -> AsyncIterator[None]:
        """Limit the concurrent address checks that one host can cause. Use this with `async with` around each check.

        When a host announces a node, this node checks the announced address by calling it. Entering the block waits
        while too many checks for `host` are running. It raises OverloadedError if too many are already running or
        waiting.
        """
        checks = self._checks.setdefault(host, _Checks(asyncio.Semaphore(_CHECKS_AT_ONCE)))
        if checks.count >= _MOST_CHECKS:
            raise OverloadedError(f"too many nodes are announced from {host or 'one host'} at once")
        checks.count += 1
        try:
            async with checks.turns:
                yield
        finally:
            checks.count -= 1
            if not checks.count:
                del self._checks[host]

    async def _identify(self, url: str) -> Announcement | None:
        """Ask the node at a URL to describe itself. Return None if no node of this cluster answers."""
        client = AdminClient(self.pool.channel(url, retry=False))
        answer: Announcement | None
        try:
            answer = await client.identify(timeout=_QUESTION)
        except OrbitError as error:
            _log.debug("%s does not say who it is: %s", quote(url), error)
            answer = None
        if answer is None and url not in self._peers and not self.table.is_address(url):
            await self.pool.forget(url)
        return answer

    async def _believe(self, endpoint: str, answer: Announcement) -> None:
        """Admit the node that answered at the endpoint. Raises ClusterError if another node has its name."""
        node, own = answer.node, self.describe()
        if answer.cluster_id != own.cluster_id:
            raise ClusterError(f"{quote(endpoint)} belongs to cluster {quote(answer.cluster_id)!r}")
        if node.id == own.node.id:
            if answer.incarnation != own.incarnation:
                raise _twin(node.id)
            _log.debug("= %s is this node under another address", quote(endpoint))
            return
        if node.url != endpoint:  # another name, or a forwarded port: the node's own address must answer, too
            self._learn([node])
            return
        other = self.table.other_address(node)
        rival = None if other is None else await self._identify(other)
        # One node with two addresses names the same URL at both.
        if rival is not None and rival.node.id == node.id and rival.node.url != node.url:
            raise _twin(node.id)
        before = self.table.version
        meant = self.table.observe(node, incarnation=answer.incarnation, now=time.monotonic())
        if meant is Observation.JOINED:
            _log.info("node %s joined at %s", node.id, quote(node.url), extra={"node": str(node.id)})
        if self.table.version != before:
            self.changed(node)


@dataclass(slots=True, eq=False)
class _Peer:
    """An endpoint to which this node announces itself.

    Attributes:
        is_told: set once the first announcement has been attempted.
        has_news: set to trigger an announcement before the interval is over.
        node_id: the node that answered there last.
        failures: the number of failed attempts since that answer.
        refusal: why the peer refuses this node, or "".
    """

    endpoint: str
    is_seed: bool
    is_told: asyncio.Event = field(default_factory=asyncio.Event)
    has_news: asyncio.Event = field(default_factory=asyncio.Event)
    node_id: NodeId | None = None
    failures: int = 0
    refusal: str = ""


@dataclass(slots=True, eq=False)
class _Checks:
    """Counts and limits the pending address checks that one host has caused.

    When a host announces a node, this node checks the announced address by calling it.
    """

    turns: asyncio.Semaphore
    count: int = 0


def _twin(node_id: NodeId) -> ClusterError:
    return ClusterError(f"another node has the id {node_id}: give each node an id of its own")


def _is_canonical(url: str) -> bool:
    """Return whether this is the address of a server on the network, as `Endpoint.url` writes it."""
    try:
        endpoint = Endpoint.parse(url)
    except OrbitError:
        return False
    return endpoint.path is None and endpoint.url == url
