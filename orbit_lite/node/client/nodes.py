"""Choose the node for each attempt of a client's call: the actor's home if it is known, else the balancer's pick."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable, Collection, Hashable
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary, WeakSet

from orbit_lite._base.background import Tasks
from orbit_lite._base.backoff import Backoff
from orbit_lite.converters import ConnectionInfoResponseConverter
from orbit_lite.errors import (
    BreakerOpen,
    ClusterError,
    CommitRefused,
    ConnectError,
    ConnectionLost,
    DeadlockError,
    Executed,
    LoadShed,
    NetworkError,
    OrbitError,
    OverloadedError,
    Status,
    TimeoutError,
    quote,
)
from orbit_lite.model import AddressableReference, Attempt
from orbit_lite.model.formats import MEMBERSHIP_TAG, TO_METADATA
from orbit_lite.model.retries import Caller, Retries
from orbit_lite.node.client.homes import KnownHomes, Way
from orbit_lite.node.client.sharded_peer import ShardedPeer
from orbit_lite.node.client.surroundings import Advice
from orbit_lite.node.services.actors.peer import INVOKE
from orbit_lite.node.services.actors.probes import ShardDescription, describe
from orbit_lite.rpc import (
    ConnectionPool,
    DeadlineExceeded,
    Endpoint,
    Metadata,
    PooledChannel,
    current_deadline,
)
from orbit_lite.rpc.wire.metadata import NOTHING
from orbit_proto.orbit.shared import ConnectionInfoRequestProto, ConnectionServiceStub

if TYPE_CHECKING:
    from orbit_lite.rpc.client.balance.group import EndpointGroup
    from orbit_lite.rpc.client.balance.member import Member
    from orbit_lite.rpc.client.balance.rules import MethodRules, ServiceConfig


_log = logging.getLogger("orbit_lite.node.client")

#: Attempts to reach an actor's home directly, and the pauses after them.
_MEETINGS, _PAUSE = 6, Backoff(growth=2.0)
#: Minimum seconds before a failed home is called directly again.
_AWAY = 0.5
#: Seconds between two questions to other nodes about a silent node, and seconds to wait for each answer.
_ASK_AGAIN: Final = 0.2
_ANSWER: Final = 0.5
#: Seconds after which a silent node is left to the connection's keep-alive.
_LONGEST: Final = 15.0

#: The URLs of the nodes that any client of this process has reached, as its only configured node. A forked child keeps
#: them, as it keeps what each client has reached. The set needs no lock, which a child could inherit while it is held.
REACHED_BY_PROCESS: Final[set[str]] = set()


def note_reached(reached: set[str], url: str) -> None:
    """Record that a client has reached a node, in the client's own set `reached` and for the whole process."""
    reached.add(url)
    REACHED_BY_PROCESS.add(url)


class Nodes:
    """Keeps the nodes that a client knows in one event loop, and chooses one of them for each call.

    Args:
        entrances: the nodes in the client's configuration: a group of several, or the URL of a single node, which needs
            no load balancer.
        peer: takes a channel to a node, and returns the object that calls actors through that node.
        patience: if several nodes are configured and none can be reached, calls fail after this many seconds.
        reached: records whether the client has ever connected to its only configured node: that node's URL is added at
            the first connection. All event loops of a client share this set.
    """

    #: What the client adds to the errors of its only configured node.
    advice = Advice()
    #: Returns whether an error ends its call, although a retry might succeed.
    is_final: Callable[[OrbitError], bool] = staticmethod(lambda _: False)

    def __init__(
        self,
        entrances: EndpointGroup | str,
        pool: ConnectionPool,
        peer: Callable[[PooledChannel], ShardedPeer],
        patience: float,
        reached: set[str] | None = None,
    ) -> None:
        self.pool = pool
        self._reached = set[str]() if reached is None else reached
        self.homes = KnownHomes(self._entrance)
        self._of_actor = self.homes.of_actor
        self._make_peer = peer
        self._patience = patience
        self._ways: dict[Member, Way[ShardedPeer]] = {}
        self._tasks = Tasks()
        self._lookout = _Lookout(self)
        self._with_tokens: dict[str, Way[ShardedPeer]] = {}  # by URL: learned nodes, until their last calls have ended
        pool._take_metadata_from(self._metadata_for)
        self.only: Way[ShardedPeer] | None = None
        #: The service config, and its rules for calls of actors; None = there is none.
        self.config: ServiceConfig | None = None
        self.rules: MethodRules | None = None
        if isinstance(entrances, str):
            channel = pool.channel(entrances, retry=False)
            self.only, self.name = Way(channel.endpoint, self._peer(channel)), channel.endpoint.url
            pool.hold(channel.endpoint).on_connected = partial(note_reached, self._reached, self.name)
        else:
            self._group, self.name = entrances, entrances.name
            self.config = entrances.config
            self.rules = entrances.config.of_method(INVOKE)
            entrances.on_removed = self._removed

    def known(self, key: Hashable, now: float) -> Way[ShardedPeer] | None:
        """Return the node for a call of the actor `key`, if the load balancer is not needed to choose it.

        That is the node on which the actor runs according to the cache. Failing that, a client with a single configured
        node uses that node. Otherwise return None, and the caller then lets the balancer `pick` a node.
        """
        if self._of_actor and (home := self._of_actor.get(key)) is not None and home.away_until <= now:
            return home
        return self.only

    def likely(self, key: Hashable, now: float) -> Way[ShardedPeer] | None:
        """Guess which node runs an actor that is not in the cache yet, and cache that guess.

        Return None if there is no guess, or if the guessed node cannot take calls now.
        """
        if not isinstance(key, AddressableReference) or key in self._of_actor:
            return None
        way = self.homes.guess(key)
        if way is None or way.away_until > now:
            return None
        if (member := self._group.members.get(way.endpoint)) is None or not member.is_ready or member.ejection.is_open:
            return None
        self.homes.keep(key, way)
        return way

    async def pick(self, deadline: float, tried: Collection[Way[ShardedPeer]] = ()) -> Way[ShardedPeer]:
        """Let the balancer choose one of the configured nodes, if possible not one in `tried`. Raises ConnectError."""
        group, now = self._group, monotonic()
        avoided = [group.members[way.endpoint] for way in tried if way.endpoint in group.members] if tried else ()
        member = group.pick_now(now, avoided)
        if member is None or not member.is_ready:
            if self.rules is None or not self.rules.wait_for_ready:
                deadline = min(deadline, now + self._patience)
            try:
                member = await group.wait(member, _within_scope(deadline), avoided, for_ready=True)
            except TimeoutError as error:
                raise ConnectError(group.problems()) from error
        return self._ways.get(member) or self._add(member)

    def count(self, key: Hashable) -> int:
        """Return how many nodes could take a call of the actor `key` now."""
        home = self.known(key, monotonic())
        entrances = len(self._group.members) if self.only is None else 1
        return entrances + (home is not None and not home.is_entrance)

    async def another(self, key: Hashable, deadline: float, taken: set[Way[ShardedPeer]]) -> Way[ShardedPeer]:
        """Return a node for a hedged attempt, if possible one that is not in `taken`, and add it to `taken`."""
        way = self.known(key, monotonic())
        if way is None or way in taken:
            way = self.only or await self.pick(deadline, taken)
        taken.add(way)
        return way

    def avoid(self, way: Way[ShardedPeer], seconds: float) -> None:
        """Send calls to other nodes than `way`, where possible, for at least `seconds`."""
        way.away_until = max(way.away_until, monotonic() + max(seconds, _AWAY))
        if self.only is None:
            self._group.eject(way.endpoint, seconds)

    def _all(self) -> list[Way[ShardedPeer]]:
        return list(filter(None, (self.only, *self._ways.values(), *self.homes.learned.values())))

    def _peer(self, channel: PooledChannel) -> ShardedPeer:
        peer = self._make_peer(channel)
        peer.on_described = self.pool._renew_metadata
        peer.on_new_ports = lambda old: self._tasks.spawn(self._drop(old), f"drop the old ports of {peer.url}")
        if self.rules is not None:
            peer.limit(self.rules.max_request_bytes, self.rules.max_reply_bytes)
        return peer

    def _add(self, member: Member) -> Way[ShardedPeer]:
        way = self._ways[member] = Way(member.channel.endpoint, self._peer(member.channel))
        if self._with_tokens.pop(way.peer.url, None) is not None:  # an entrance may be any node
            self.pool._renew_metadata()
        self._lookout.watch(way)
        return way

    def _add_any(self) -> None:
        if self.only is None and (unused := [one for one in self._group.members.values() if one not in self._ways]):
            self._add(random.choice(unused))

    def _entrance(self, endpoint: Endpoint) -> Way[ShardedPeer] | None:
        if self.only is not None:
            return self.only if self.only.endpoint == endpoint else None
        member = self._group.members.get(endpoint)
        return None if member is None else self._ways.get(member) or self._add(member)

    def _removed(self, member: Member) -> None:
        if (way := self._ways.pop(member, None)) is not None:
            way.away_until = inf
            self.homes.forget(way)
            self._tasks.spawn(self._retire(way.peer), f"leave {way.endpoint}")

    async def _retire(self, peer: ShardedPeer) -> None:
        """Close the gRPC stream to a node that the client no longer uses, after giving its calls time to finish."""
        try:
            await self._drop(peer.urls)
        finally:
            self._with_tokens = {url: way for url, way in self._with_tokens.items() if way.peer is not peer}
            self.pool._renew_metadata()
            await peer.close()

    async def _drop(self, urls: set[str]) -> None:
        """Remove these endpoints from the connection pool, after waiting so that the calls in flight can finish.

        An endpoint stays if it belongs to a node that the client still knows by then.
        """
        await asyncio.sleep(self.pool.config.request_timeout)
        for url in urls.difference(*(way.peer.urls for way in self._all())):
            self.pool.unpin(url)

    # ------------------------------------------------------------ homes

    def passed_on(self, key: Hashable, way: Way[ShardedPeer], node_id: str, url: str) -> None:
        """Record where the actor `key` runs, after the client has sent a call to a node that had to forward it.

        Args:
            way: the node that has forwarded the call.
            node_id: the id of the node that runs the actor.
            url: the address of the node that runs the actor.
        """
        if way.peer.crossed(node_id):
            return
        if (endpoint := self.homes.passed_on(key, way, url)) is None:
            self.homes.note_host(key, node_id)
        else:
            home = self.homes.learn(url, endpoint, self._peer(self.pool.channel(endpoint.url, retry=False)))
            self._tasks.spawn(self._meet(home, node_id, way), f"meet {endpoint}")

    def _metadata_for(self, endpoint: Endpoint, _: bool) -> Metadata:
        shards = (way for way in self._with_tokens.values() if endpoint.url in way.peer.urls)
        way = self._with_tokens.get(endpoint.url) or next(shards, None)
        return Metadata({TO_METADATA: way.membership_token}) if way is not None and way.membership_token else NOTHING

    async def _learn_token(self, home: Way[ShardedPeer], node_id: str, entrance: Way[ShardedPeer]) -> bool:
        """Fetch the membership token for calls to `home`, a node whose address the client has just learned.

        Each call to `home` must carry this token, which identifies the cluster or process that the call is meant for.
        The client gets the token from `entrance`. That is the configured node from which it has learned the address.

        Return whether `entrance` has answered.
        """
        try:
            answer = await describe(self.pool, entrance.peer.url, self._patience, node_id)
        except OrbitError:
            return False
        home.membership_token = answer.tags.get(MEMBERSHIP_TAG, "")
        if self._entrance(home.endpoint) is None:
            self._with_tokens[home.peer.url] = home
            self.pool._renew_metadata()
        return True

    async def _meet(self, home: Way[ShardedPeer], node_id: str, entrance: Way[ShardedPeer]) -> None:
        """Verify that a newly learned address leads to the node `node_id`, and then send calls there directly.

        The client's network may differ from the cluster's, so the address may lead to another node, or to none. Until
        the check succeeds, calls go through the client's configured nodes. If it fails several times, the client
        forgets the address. It tries anew when another reply names that address.
        """
        for attempt in range(_MEETINGS):
            if await self._learn_token(home, node_id, entrance) and await self._is_there(home.endpoint, node_id):
                home.away_until = 0.0
                self._lookout.watch(home)
                return
            await asyncio.sleep(_PAUSE.after(attempt + 1, random.random()))
        self.unlearn(home)

    def unlearn(self, way: Way[ShardedPeer]) -> None:
        """Forget a node whose address the client has learned from a reply, and close the stream to it.

        Without this, the client would collect the addresses of nodes that were replaced long ago. The node is learned
        anew if the reply of a configured node names it again.
        """
        for url in [url for url, home in self.homes.learned.items() if home is way]:
            del self.homes.learned[url]
            self.homes.forget(way)
            self._tasks.spawn(self._retire(way.peer), f"leave {way.endpoint}")

    async def _is_there(self, endpoint: Endpoint, node_id: str) -> bool:
        stub = ConnectionServiceStub(self.pool.channel(endpoint.url))
        try:
            answer = await stub.get_connection_info(ConnectionInfoRequestProto(), timeout=self._patience)
            found = str(ConnectionInfoResponseConverter.from_proto(answer).node_id)
        except OrbitError as error:
            _log.info("%s cannot be reached from here: %s", quote(node_id), error, extra={"code": error.orb_code})
            return False
        if found != node_id:
            _log.warning("%s answers at %s, where %s was expected", quote(found), endpoint, quote(node_id))
        return found == node_id

    async def close(self) -> None:
        """Stop the background work and close the streams. The pool stays open."""
        self.homes.learned.clear()  # else the calls that fail now would start tasks in `unlearn`
        await self._tasks.cancel()
        ways = list(self._ways.values()) if self.only is None else [self.only]
        self._ways.clear()
        await asyncio.gather(*(way.peer.close() for way in ways))


class _Lookout:
    """Lets a client notice that a node is frozen or cut off, as soon as the rest of the cluster has noticed.

    A silent node may only be busy, and giving it up would fail calls that cannot be retried. So when calls to a node
    stay unanswered, the client first sends that node a probe. If the node does not answer the probe either, or says
    that it has lost its lease, the client asks the other nodes. It gives the node up only if they say that it is gone.
    """

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._ids: WeakKeyDictionary[ShardedPeer, str] = WeakKeyDictionary()  # of the nodes that have a lease
        self._watched: set[Way[ShardedPeer]] = set()
        self._gone: WeakSet[ShardedPeer] = WeakSet()
        self._nodes.pool._report_quiet_to(self._quiet)

    def watch(self, way: Way[ShardedPeer]) -> None:
        """Start probing whether a node is alive.

        Call this for each new node, so that the probe learns the node's id while the node still answers.
        """
        if way not in self._watched:
            self._watched.add(way)
            task = self._nodes._tasks.spawn(self._watch(way), f"watch {way.endpoint}")
            task.add_done_callback(lambda _: self._watched.discard(way))

    def _quiet(self, url: str) -> None:
        for way in self._nodes._all():
            if way.peer in self._ids and url in way.peer.urls:
                self.watch(way)

    async def _describe(self, way: Way[ShardedPeer], timeout: float, about: str = "") -> ShardDescription | None:
        try:
            return await describe(self._nodes.pool, way.peer.url, timeout, about)
        except OrbitError:
            return None

    async def _probe(self, way: Way[ShardedPeer]) -> None:
        """Ask a node for its state, to find out whether it is alive. Keep asking while it reports a lost lease.

        The lease is the node's permission to run actors. The asking ends at any other answer, or when a request fails.
        The node's id is recorded, so that the client can later ask other nodes about this node.
        """
        while (answer := await self._describe(way, _LONGEST)) is not None:
            self._ids.pop(way.peer, None)
            if answer.has_leases:
                self._ids[way.peer] = answer.shard_id
            if not answer.is_cut_off or way not in self._nodes._all():
                self._gone.discard(way.peer)
                return
            await asyncio.sleep(_ANSWER)

    async def _watch(self, way: Way[ShardedPeer]) -> None:
        probe = self._nodes._tasks.spawn(self._probe(way), f"probe {way.endpoint}")
        while not (await asyncio.wait([probe], timeout=_ASK_AGAIN))[0]:
            if way.peer not in self._gone and await self._is_replaced(way) and not probe.done():
                node_id = quote(self._ids.get(way.peer, ""))
                _log.warning("%s at %s does not serve, and its cluster has replaced it", node_id, way.endpoint)
                self._gone.add(way.peer)
                for url in way.peer.urls:
                    self._nodes.pool.give_up(url, f"{node_id} is gone")
                probe.cancel()
                probe = self._nodes._tasks.spawn(self._probe(way), f"probe {way.endpoint}")
            if way.peer in self._gone:
                self._nodes.avoid(way, 2 * _ANSWER)  # it may take calls, and let them wait

    async def _is_replaced(self, way: Way[ShardedPeer]) -> bool:
        """Ask another node whether the cluster has given up the node `way`, and now runs its actors elsewhere.

        Return False if no answer can be obtained.
        """
        if (node_id := self._ids.get(way.peer)) is None:
            return False
        others = [other for other in self._nodes._all() if other not in self._watched and other.peer not in self._gone]
        if not others:
            self._nodes._add_any()
            return False
        answer = await self._describe(random.choice(others), _ANSWER, node_id)
        return answer is not None and answer.is_gone


class Failover:
    """Decides whether one failed call is retried, and on which node.

    Args:
        key: the call's actor, or None.
        sent: the monotonic time at which the first attempt began.
        repeat: applies when a failed attempt may already have run the call. With None, such a call is not retried.
            Otherwise the retry carries this value, which tells the actor whether it may run the call a second time.
    """

    def __init__(
        self, nodes: Nodes, key: Hashable, sent: float, deadline: float, repeat: Attempt | None = None
    ) -> None:
        self._nodes = nodes
        self._key = key
        self._sent = sent
        self._tried: set[Way[ShardedPeer]] = set()
        self._retried: OrbitError | None = None  # the error before the last attempt
        self.retries = Retries(Caller.CLIENT, nodes.pool.policy.failover, _within_scope(deadline), repeat)
        if nodes.rules is not None and (rule := nodes.rules.retry) is not None:
            self.retries.backoff, self.retries.policy = rule.backoff, (rule.attempts, rule.codes)

    async def after(self, way: Way[ShardedPeer], error: OrbitError) -> Way[ShardedPeer]:
        """Handle a failed attempt at the call on the node `way`, and return the node for the next attempt.

        This may first wait for the retry delay. If there is no next attempt, it raises the call's error.

        The last retry may have failed only because the deadline passed before it could be sent. In that case, the error
        of the previous attempt is raised instead, because it shows the real cause.
        """
        is_unsent = isinstance(error, DeadlineExceeded) and error.executed is Executed.NO
        if self._retried is not None and is_unsent and monotonic() >= self.retries.deadline:
            raise self._final(self._retried) from None
        self._learn(way, error)
        following = None
        is_allowed = self.retries.allow(error, monotonic())
        if is_allowed and not self._is_wrong_address(way, error) and not self._nodes.is_final(error):
            self._tried.add(way)
            with suppress(ConnectError):
                following = await self._choose(error)
        if following is None or monotonic() >= self.retries.deadline:  # a pause may last longer than planned
            raise self._final(error)
        _log.info("the call is retried after an error: %s", error, extra={"code": error.orb_code})
        self._sent = monotonic()
        self._retried = error
        return following

    def _final(self, error: OrbitError) -> OrbitError:
        """Return the error to raise when the retries end."""
        error = self.retries.final(error)
        return self._nodes.advice.added_to(error) if error.peer == self._nodes.name else error

    async def _choose(self, error: OrbitError) -> Way[ShardedPeer] | None:
        if (way := await self._next()) not in self._tried:
            return way
        if (pause := self.retries.pause(error, monotonic(), random.random())) is None:
            return None
        await asyncio.sleep(pause)
        return await self._next()  # a resolver may have removed the node meanwhile

    async def _next(self) -> Way[ShardedPeer]:
        return self._nodes.known(self._key, monotonic()) or await self._nodes.pick(self.retries.deadline, self._tried)

    def _learn(self, way: Way[ShardedPeer], error: OrbitError) -> None:
        """Update what the client knows about the node `way`, after a call to it has failed with `error`.

        Depending on the error, the client forgets that the call's actor runs on that node, and prefers other nodes for
        a while.
        """
        nodes = self._nodes
        if not error.retryable or not isinstance(error, NetworkError | TimeoutError | ClusterError):
            return
        if isinstance(error, LoadShed):  # the home stays known: other nodes would only forward the call to it
            return
        if nodes.homes.of_actor.get(self._key) is way:
            del nodes.homes.of_actor[self._key]
            if isinstance(error, ConnectError | ConnectionLost):  # else each of its actors costs a wait for a dial
                nodes.homes.forget(way)
                nodes.unlearn(way)
        if error.orb_code == ClusterError.orb_code and error.code is Status.UNAVAILABLE:
            nodes.unlearn(way)  # another node may have its address
        if not isinstance(error, OverloadedError | DeadlockError | CommitRefused):  # those are about the actor
            nodes.avoid(way, monotonic() - self._sent if error.executed is Executed.NO else 0.0)

    def _is_wrong_address(self, way: Way[ShardedPeer], error: OrbitError) -> bool:
        """Return whether the client's only node cannot be connected to, and has never been reached.

        A node that was reached before is probably restarting, so calls wait for it.
        """
        is_refused = isinstance(error, ConnectError) and not isinstance(error, BreakerOpen)
        return is_refused and way is self._nodes.only and self._nodes.name not in self._nodes._reached


def _within_scope(deadline: float) -> float:
    """Return `deadline`, or the deadline of the calling code if that is earlier.

    The calling code has a deadline if it runs in a gRPC handler with a timeout, or inside a `deadline_scope`.
    """
    return deadline if (outer := current_deadline()) is None else min(deadline, outer.at)
