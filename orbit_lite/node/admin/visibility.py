"""Exposes a node and its cluster to operators: recent activity and the admin port."""

from __future__ import annotations

import asyncio
import json
import platform
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

import orbit_lite
from orbit_lite.actors.admin.editor import Editor
from orbit_lite.actors.admin.records import RecordsAdministration
from orbit_lite.errors import AuthenticationError, OrbitError
from orbit_lite.model.nodes import LEASE_ENDED
from orbit_lite.node.admin.data.runs import Runs
from orbit_lite.node.admin.node import Node
from orbit_lite.node.admin.page.actions import Browsing, perform
from orbit_lite.node.admin.page.runs import RUN_ACTIONS, RunPages
from orbit_lite.node.admin.status.activity import ActivityService, NodeActivity
from orbit_lite.node.admin.status.chronicle import Standing, short_name, state_of
from orbit_lite.node.admin.status.overview import ClusterState, WatchedMember
from orbit_lite.node.admin.status.polling import ClusterWatch
from orbit_lite.node.admin.status.purposes import is_parked
from orbit_lite.node.admin.status.readiness import Verdict, cause_of
from orbit_lite.node.admin.status.recent import Recent
from orbit_lite.node.admin.status.recorder import Recorder
from orbit_lite.node.admin.status.stalls import Stalls
from orbit_lite.node.part import Part
from orbit_lite.rpc import Endpoint
from orbit_lite.rpc.server.binding import is_wildcard, listen, listen_near

if TYPE_CHECKING:
    from orbit_lite.node.admin.page.port import AdminPort


#: As in Orbit-RS.
_USUAL_PORT = 8080
#: Methods that a node reports. A method's figures are right only if each node that has run it reports it.
_MOST_METHODS = 500
#: Scheduled calls that each overview reads. It shows fewer, but passes over the deletions of ended runs.
_MOST_RECORDED = 100
_MOST_ERRORS = 5
_PATIENCE = 0.5  # seconds
#: Prefix of error log lines in the flight recorder.
_ERROR = "error: "


class Visibility:
    """Runs one node's admin port, which serves the admin page over HTTP, and records the node's recent activity.

    The port reads and changes its node through this class.
    """

    def __init__(
        self,
        node: Node,
        records: RecordsAdministration,
        runs: Runs,
        recorder: Recorder,
        stalls: Stalls,
        *,
        editor: Editor,
    ) -> None:
        recent = self.recent = Recent(node.actor_samples, self._standing)
        #: URL of the admin page; empty: there is none.
        self.url = ""
        self._node = node
        self._records = records
        self._runs = runs
        self._run_pages = RunPages(runs, node.actors.transactions.records)
        self._browsing = Browsing(node, records, editor)
        self._recorder = recorder
        self._stalls = stalls
        self._watch = ClusterWatch(node.directory, node.pool, self.activity, self._state)
        self.look, self.samples = self._watch.look, node.samples
        self.warnings = node._warnings
        self._port_number = 0
        self._server: AdminPort | None = None
        #: The port opens early and closes late, so that probes see the node start and stop.
        self.port = Part("admin port", start=self._open, close=self._close)
        #: It records history once the node has joined its cluster.
        self.past = Part(
            "activity",
            services=[ActivityService(self.activity, self.look)],
            start=recent.start,
            close=recent.close,
            samples=recent.samples,
        )

    async def _open(self) -> None:
        """Open the admin port, if one is configured. Raises IoError."""
        host, port = self._node.config.http_bind, self._node.config.http_port
        if port is None:
            return
        from orbit_lite.node.admin.page.application import Application  # noqa: PLC0415  (only for a node with a page)
        from orbit_lite.node.admin.page.port import AdminPort  # noqa: PLC0415

        if isinstance(port, int):
            listener = listen(host, port, option="--http-port")
        else:
            listener = listen_near(host, _USUAL_PORT)
        try:
            self._port_number = listener.getsockname()[1]
            self._server = AdminPort(Application(self))
            await self._server.start(listener)
        except BaseException:
            listener.close()
            raise
        name = "localhost" if host == "127.0.0.1" or is_wildcard(host) else host
        self.url = f"http://[{name}]:{self._port_number}" if ":" in name else f"http://{name}:{self._port_number}"

    async def _close(self) -> None:
        await self._watch.close()
        if self._server is not None:
            await self._server.close()

    # ------------------------------------------------------------ for the port

    @property
    def names(self) -> frozenset[str]:
        """The host names by which browsers may call the admin port: configured names, and the advertised host."""
        config, url = self._node.config, self._node.info.url
        advertised = Endpoint.parse(url).host if url else None
        return frozenset(name.lower() for name in (*config.http_hosts, config.http_bind, advertised) if name)

    def about(self) -> Mapping[str, str]:
        """Return the versions of orbit-lite and Python, and the names of the node and its cluster."""
        return {
            "version": orbit_lite.__version__,
            "python": f"{platform.python_implementation()} {platform.python_version()}",
            "node": short_name(self._node.info.id),
            "cluster": self._node.config.cluster_id,
        }

    def readiness(self) -> Verdict:
        """Return whether the node is ready and live. A node with certificates does not tell anybody the details."""
        verdict = self._node.readiness()
        if self._node.protection.guard is None:
            return verdict
        return replace(verdict, problems=tuple(map(cause_of, verdict.problems)))

    async def act(self, token: str, request: Mapping[str, str]) -> str:
        """Check an operator's token, carry out the request, and describe the outcome. Raises OrbitError."""
        operator = self._node.protection.operator(token)
        if request.get("do") in RUN_ACTIONS:
            return await self._run_pages.change(operator, request)
        return await perform(self._node, self._records, operator.name, request)

    async def show_runs(self, token: str, request: Mapping[str, str]) -> str:
        """Answer the admin page's request for runs, as JSON. Raises OrbitError.

        If the node has certificates, `token` must be an operator's token.
        """
        takes_tokens = self._node.protection.guard is not None
        if takes_tokens and not token:
            raise AuthenticationError("sign in to see runs: that needs the token of an operator")
        if takes_tokens:
            self._node.protection.operator(token)
        return json.dumps(await self._run_pages.show(request, is_operator=takes_tokens))

    async def browse(self, token: str, request: Mapping[str, str]) -> str:
        """Answer an operator's request about actors, as JSON. Raises OrbitError."""
        operator = self._node.protection.operator(token)
        return json.dumps(await self._browsing.serve(operator, request))

    async def watch(self, token: str) -> AsyncIterator[bytes]:
        """Yield each new state of the cluster as JSON, until the node stops.

        If the node has certificates, the states have keys and texts of errors only while `token` is an operator's.
        """
        protection = self._node.protection
        number = 0
        while True:
            if token and protection.guard is not None:
                try:
                    protection.operator(token)
                except AuthenticationError:
                    token = ""
            try:
                number, state = await self.look(number, is_redacted=protection.guard is not None and not token)
            except OrbitError:
                return  # the node stops
            yield state.encode()

    # ------------------------------------------------------------ for the admin service

    def activity(self, after: int) -> NodeActivity:
        """Return this node's current state, and its activity since the Unix time `after`, in seconds."""
        node, activity, credentials = self._node, self.recent.activity, self._node.protection.credentials
        errors = [event for event in self._recorder.events if event.at > after and event.text.startswith(_ERROR)]
        return NodeActivity(
            now=time.time(),
            seconds=tuple(activity.seconds(after)),
            methods=tuple(activity.methods(_MOST_METHODS)),
            actors=node.actors.count_by_type(),
            problems=node.readiness().problems,
            uptime=time.monotonic() - node.started_at,
            version=orbit_lite.__version__,
            page_port=self._port_number,
            lag=self.recent.lag,
            in_flight_calls=node.in_flight,
            certificate_expires=0 if credentials is None else int(credentials.expires),
            errors=tuple((event.at, event.text.removeprefix(_ERROR)) for event in errors[-_MOST_ERRORS:]),
        )

    # ------------------------------------------------------------ what this node knows of the cluster

    def _standing(self) -> Standing:
        node, silent = self._node, self._watch.silent
        views = node.directory.members()
        leader = node.consensus.get_leader() if node.config.raft else None
        return Standing(
            leader="" if leader is None else short_name(leader),
            term=node.consensus.get_current_term() if node.config.raft else 0,
            members={short_name(view.node.id): "down" if view.node.id in silent else state_of(view) for view in views},
            silent={short_name(node_id) for node_id in silent},
            expired={short_name(view.node.id) for view in views if view.last_error == LEASE_ENDED},
            problems=node.readiness().problems,
        )

    async def _state(self, now: float, members: Sequence[WatchedMember]) -> ClusterState:
        node, has_log = self._node, self._node.config.raft
        state = ClusterState(
            cluster_id=node.config.cluster_id,
            now=now,
            members=members,
            events=self.recent.chronicle.events,
            stalls=self._stalls.recent,
        )
        if has_log and not node.consensus.is_running:
            return state  # the rest is on its disk, which may have failed
        calls = []
        schedules = []
        paused, failed = self._runs.counts()
        recorded, _ = self._records.count_recorded()  # with PostgreSQL, this may be minutes old
        parked = self._runs.parked.calls
        with suppress(OrbitError, TimeoutError):  # the page must keep working and show that the database is down
            async with asyncio.timeout(_PATIENCE):
                calls = await self._records.recorded(_MOST_RECORDED)
                if len(calls) < _MOST_RECORDED:
                    recorded = len(calls)
                if len(calls) < _MOST_RECORDED or calls[-1][1].at is not None:  # all parked calls were read
                    parked = sum(is_parked(call) for _, call in calls)
                elif not any(is_parked(call) for _, call in calls):  # paused runs hide them
                    calls = [*self._runs.parked.first_calls, *calls]
                schedules = await self._records.schedules(_MOST_RECORDED)
                state = replace(state, queues=await self._runs.queues())
        return replace(
            state,
            voters=frozenset(node.consensus.status().configuration.voters) if has_log else None,
            leader=node.consensus.get_leader() if has_log else None,
            term=node.consensus.get_current_term() if has_log else 0,
            transactions=[view for view in node.two_phase.views() if view.is_in_doubt] if has_log else (),
            recorded=calls,
            recorded_count=recorded,
            schedules=schedules,
            parked_count=parked,
            paused_runs=paused,
            failed_runs=failed,
        )
