"""Members as processes from the network wheel, with mutual TLS and a token, under the writes of a blocking client."""

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from orbit_lite import Channel, NodeId, OrbitError, ServingStatus
from orbit_lite.errors import Executed
from orbit_lite.rpc import BlockingChannel
from orbit_lite.services import HealthClient, RaftAdminClient
from tests import needs
from tests.helpers.programs import run_python
from tests.services.app.notebook import READ, TOKEN, WRITE, credentials_of

pytestmark = [pytest.mark.pypy, pytest.mark.slow, pytest.mark.timeout(900), needs.signals]

FOUNDERS = ["visits-0", "visits-1", "visits-2"]
JOINER = "visits-3"
WRITERS = 4


class Members:
    def __init__(self, folder, reserve_port, stack):
        self.addresses = {name: f"127.0.0.1:{reserve_port()}" for name in [*FOUNDERS, JOINER]}
        self.processes = {}
        self._folder = folder
        self._stack = stack
        script = Path(__file__).parents[3] / "scripts/network_wheel.py"
        wheel = run_python(script, folder / "dist").stdout
        shutil.unpack_archive(wheel.strip(), folder / "wheel", "zip")
        founders = json.dumps({name: self.addresses[name] for name in FOUNDERS})
        self._variables = {**os.environ, "PYTHONPATH": str(folder / "wheel"), "MEMBERS": founders}
        lacking = run_python("-c", "from orbit_lite import OrbitNode", status=None, cwd=folder, env=self._variables)
        assert "needs the full install" in lacking.stderr

    def start(self, name, **variables):
        command = [sys.executable, "notebook.py", self.addresses[name]]
        variables = self._variables | {"NAME": name} | variables
        with (self._folder / "members.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=self._folder, env=variables, stderr=log)
        self.processes[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def warnings(self):
        """Return the warnings and errors about Raft. A busy machine may also block an event loop."""
        log = (self._folder / "members.log").read_text("utf-8")
        return re.findall(r"(?m)^(?:WARNING|ERROR) orbit_lite\.(?:raft|services) .*", log)

    def await_health(self, name):
        async def check():
            async with Channel(self.addresses[name]) as channel:
                return await HealthClient(channel).check("")

        while True:
            assert self.processes[name].poll() is None, (self._folder / "members.log").read_text("utf-8")
            with suppress(OrbitError):
                if asyncio.run(check()) is ServingStatus.SERVING:
                    return
            time.sleep(0.1)

    def administer(self, name, action):
        async def call():
            async with Channel(self.addresses[name], ssl=credentials_of("admin", self._folder)) as channel:
                return await action(RaftAdminClient(channel))

        return asyncio.run(call())

    def leader(self):
        while (leader := self.administer(FOUNDERS[0], RaftAdminClient.status).leader) is None:
            time.sleep(0.1)
        return leader.key

    def channel(self, names):
        addresses = [self.addresses[name] for name in names]
        return BlockingChannel(addresses, ssl=credentials_of("web", self._folder), metadata=TOKEN)


class Writers:
    """Threads that write each line once, and leave all retries to their channel."""

    def __init__(self, channel):
        self.acknowledged = []
        self.failed = {}
        self._channel = channel

    @contextmanager
    def writing(self):
        is_done = threading.Event()

        def write(writer):
            for number in count():
                line = b"%d.%d" % (writer, number)
                try:
                    self._channel.unary_unary(WRITE)(line, timeout=120)
                    self.acknowledged.append(line)
                except OrbitError as error:
                    self.failed[line] = error
                if is_done.wait(0.02):
                    return

        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(write, writer) for writer in range(WRITERS)]
            try:
                yield
            finally:
                is_done.set()
        for writer in writers:
            writer.result()

    def await_progress(self):
        goal = len(self.acknowledged) + 50
        while len(self.acknowledged) < goal:
            assert len(self.failed) < 100, self.failed
            time.sleep(0.05)


def test_no_write_is_lost_or_doubled_by_a_rolling_restart_a_kill_and_a_new_member(certified, reserve_port):
    with ExitStack() as stack:
        members = Members(certified, reserve_port, stack)
        for name in FOUNDERS:
            members.start(name)
        for name in FOUNDERS:
            members.await_health(name)
        writers = Writers(stack.enter_context(members.channel(FOUNDERS)))

        with writers.writing():
            for name in FOUNDERS:
                writers.await_progress()
                members.processes[name].terminate()
                assert members.processes[name].wait() == 0
                members.start(name)
                members.await_health(name)
            assert not writers.failed
            assert not members.warnings()

            leader = members.leader()
            members.processes[leader].kill()
            members.processes[leader].wait()
            writers.await_progress()
            members.start(leader)
            members.await_health(leader)

            members.start(JOINER, JOIN="1")
            address = members.addresses[JOINER]
            members.administer(members.leader(), lambda admin: admin.add(NodeId(JOINER), address, timeout=120))
            members.await_health(JOINER)
            writers.await_progress()

        # Only the calls that the killed member was serving have failed, and they say that they may have run.
        assert len(writers.failed) <= WRITERS
        assert all(error.executed is Executed.MAYBE for error in writers.failed.values())
        for name in members.addresses:
            with members.channel([name]) as channel:
                lines = Counter(channel.unary_unary(READ)(b"", timeout=60).split())
            assert set(lines.values()) == {1}
            assert lines.keys() - writers.failed.keys() == set(writers.acknowledged)
