"""What an attempt does that finds the open mark of a lost one. tests/cli/node/test_blocked.py has real crashes."""

import asyncio

import pytest

from orbit_lite import InvocationFailed, Queue, actor, workflow
from orbit_lite._base.runtime.futures import Batched
from orbit_lite.actors.backlog.waits import Waits, current_waits
from orbit_lite.actors.call import Stage, current_call
from orbit_lite.actors.calls.probation import Probation
from orbit_lite.errors import ConnectionLost
from orbit_lite.model import AddressableReference, Attempt, InvocationRequest, NodeId
from orbit_lite.model.messages import WORKFLOW
from orbit_lite.model.retries import GIVEN_UP
from orbit_lite.node import NodeConfig
from orbit_lite.node.settings.known_folders import crash_file
from orbit_lite.testing import MemoryNode, virtual_time
from tests.helpers.counter import Count


@actor("Job")
class Job:
    state: Count

    def __init__(self, step):
        self._step = step

    async def work(self) -> int:
        await self._step()
        self.state.value += 1
        return self.state.value


class Lives:
    """One node whose process ends while it runs a call. The next life finds the file as it was at that moment."""

    def __init__(self, node: MemoryNode, folder):
        self.node, self.runs, self.is_reachable = node, 0, True
        self._file, self._ending, self._left = folder / "attempts", "", b""
        node.register(Job, step=self._step)
        self._begin(self._file)

    def _begin(self, file):
        self._probation = Probation(NodeId("other"), self.node.records, self._ask, file)
        self._probation.load()
        self.node.system._probation = self._probation

    async def _ask(self, _, life, mark):
        if not self.is_reachable:
            raise ConnectionLost("it is down")
        other = Probation(NodeId("other"), self.node.records, self._ask, self._file)
        other.load()
        return other.verdict(life, mark)

    async def _step(self):
        self.runs += 1
        if self._ending == "crash":
            self._left = self._file.read_bytes()
        if self._ending == "kill during a commit":
            await current_call.get().wait_for(asyncio.get_running_loop().create_future(), Stage.SAVING)
        elif self._ending == "kill during a commit without a turn":
            await Batched()
        elif self._ending:
            await asyncio.sleep(5)

    def attempt(self, attempt=Attempt.IF_DURABLE):
        request = InvocationRequest(AddressableReference.of("Job", "a"), "work", "[]", call_id="c", attempt=attempt)
        return self.node.system.handle(request, source=None)

    async def lose(self, ending, *, elsewhere=False):
        """Run an attempt in which the process ends. elsewhere: the next attempt comes to another node."""
        self._ending, self._left = ending, b""
        task = asyncio.ensure_future(self.attempt())
        await asyncio.sleep(1)
        left = self._left or self._file.read_bytes()
        self._probation.end = lambda _: None  # a dead process leaves no mark
        task.cancel()
        await asyncio.wait([task])
        self._file.write_bytes(left)
        self._ending = ""
        self._begin(None if elsewhere else self._file)


@pytest.mark.parametrize("elsewhere", [False, True])
@virtual_time
async def test_a_call_whose_code_ran_when_its_node_ended_is_refused_for_good(orbit_node, tmp_path, elsewhere):
    lives = Lives(orbit_node, tmp_path)
    await lives.lose("crash", elsewhere=elsewhere)
    for _ in range(2):
        with pytest.raises(InvocationFailed, match=f"has blocked or ended node .*{GIVEN_UP}"):
            await lives.attempt()
    assert lives.runs == 1


@pytest.mark.parametrize("ending", ["kill", "kill during a commit", "kill during a commit without a turn"])
@virtual_time
async def test_a_call_that_only_waited_goes_on_once_its_node_can_say_so(orbit_node, tmp_path, ending):
    lives = Lives(orbit_node, tmp_path)
    await lives.lose(ending, elsewhere=True)
    lives.is_reachable = False
    third = asyncio.ensure_future(lives.attempt())
    await asyncio.sleep(10)
    assert lives.runs == 1
    lives.is_reachable = True
    assert await third == "1"


@virtual_time
async def test_a_call_is_refused_if_nobody_can_tell_unless_it_has_taken_effect(orbit_node, tmp_path):
    lives = Lives(orbit_node, tmp_path)
    await lives.lose("kill", elsewhere=True)
    lives.is_reachable = False
    with pytest.raises(InvocationFailed, match="cannot tell"):
        await lives.attempt()
    assert await lives.attempt(Attempt.FIRST) == "1"  # the first attempt was only slow
    assert (await lives.attempt(), lives.runs) == ("1", 2)


@virtual_time
async def test_even_a_call_that_seems_innocent_does_not_meet_ends_forever(orbit_node, tmp_path):
    lives = Lives(orbit_node, tmp_path)
    for _ in range(3):
        await lives.lose("kill")
    with pytest.raises(InvocationFailed, match="4 attempts were lost"):
        await lives.attempt()
    assert lives.runs == 3


@virtual_time
async def test_attempts_that_only_wait_on_a_busy_node_are_not_lost(orbit_node, tmp_path):
    lives = Lives(orbit_node, tmp_path)
    lives._ending = "slow"
    assert await asyncio.gather(*(lives.attempt() for _ in range(6))) == ["1"] * 6


@virtual_time
async def test_a_call_that_a_step_repeats_leaves_the_count_of_crashes_to_its_run(orbit_node, tmp_path):
    lives = Lives(orbit_node, tmp_path)
    await lives.lose("crash")
    current_waits.set(waits := Waits("Job"))
    with pytest.raises(InvocationFailed, match=GIVEN_UP):
        await lives.attempt(Attempt.IF_DURABLE)  # here the run's node has survived, and counts nothing
    assert await lives.attempt(Attempt.AGAIN) == "1"
    waits.close()


@virtual_time
async def test_a_queue_is_never_a_suspect(orbit_node, tmp_path):
    @actor("Mail")
    class Mail:
        @workflow(queue=Queue("mail", concurrency=1))
        async def send(self) -> None: ...

    orbit_node.register(Mail)
    Lives(orbit_node, tmp_path)
    queue = AddressableReference.of("orbit.Queue", "mail")
    tick = InvocationRequest(queue, WORKFLOW, '["tick"]', call_id="c", attempt=Attempt.IF_DURABLE)
    await orbit_node.system.handle(tick, source=None)
    assert not (tmp_path / "attempts").exists()


def test_a_node_without_a_data_folder_finds_its_own_file_again():
    files = [crash_file(NodeConfig(port=port), shard) for port, shard in [(1, 0), (1, 0), (1, 1), (2, 0)]]
    assert (files[0], len(set(files))) == (files[1], 3)


@virtual_time
async def test_a_missing_folder_is_made_and_one_that_cannot_be_made_fails_no_call(orbit_node, tmp_path):
    lives = Lives(orbit_node, tmp_path / "new" / "folder")
    await lives.lose("kill")
    lives._begin(lives._file / "below a file")
    assert await lives.attempt() == "1"
