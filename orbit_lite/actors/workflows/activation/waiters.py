"""The callers that wait for the end of a run. They wait after their turn, so that they do not hold the actor."""

from __future__ import annotations

from contextvars import Context

from orbit_lite.actors.call import ActorCall
from orbit_lite.actors.runs.rows import RunRow, RunView
from orbit_lite.actors.workflows.activation.engine import LateAnswer
from orbit_lite.actors.workflows.activation.host import RunHost


def give_answer(answer: LateAnswer, view: RunView | None = None) -> None:
    """Complete a waiting caller's future, unless it is done. Without a `view`, the caller has to ask again."""
    if not answer.done():
        answer.set_result(view)


class Waiters:
    """The callers that wait for the end of a run of one active actor."""

    def __init__(self, host: RunHost) -> None:
        self._host = host
        self.by_run: dict[str, dict[LateAnswer, None]] = {}
        host.open_work.append(self.by_run)

    def add(self, call: ActorCall, run_id: str) -> None:
        """Register a call as waiting for the end of a run.

        The call's turn ends as usual, so it does not block the actor. Only its answer is delayed.
        """
        by_run = self.by_run

        def remove(answer: LateAnswer) -> None:
            del by_run[run_id][answer]
            if not by_run[run_id]:
                del by_run[run_id]

        answer = self._host.loop.create_future()
        answer.add_done_callback(remove, context=Context())
        by_run.setdefault(run_id, {})[answer] = None
        self._host.engine.late_answers[call] = answer
        call.awaited = run_id

    def tell_end(self, run: RunRow, *, is_durable: bool) -> None:
        """Answer the callers that are waiting for the end of `run`, which has now ended.

        If the run's end is not durable yet, the callers get no result, and are told to ask again.
        """
        for answer in self.by_run.get(run.id, ()):
            give_answer(answer, run.view() if is_durable else None)

    def release(self) -> None:
        """End the wait of all callers without a result, so that they ask again."""
        for answers in self.by_run.values():
            for answer in answers:
                give_answer(answer)
