"""A run's handle for synchronous code. Unlike the handles of `BlockingClient`, type checkers see its methods."""

from __future__ import annotations

from functools import partial
from typing import Generic, TypeVar

from orbit_lite.actors.workflows.handle import RunStatus, WorkflowRun
from orbit_lite.config import Duration
from orbit_lite.node.jobs.routes import Route

_Result = TypeVar("_Result")


class BlockingRun(Generic[_Result]):
    """A `WorkflowRun` without `await`. `launch_sync` and `get_run_sync` of a job return it.

    Attributes:
        id: the run's name among the runs of its job.
    """

    def __init__(self, run: WorkflowRun[_Result], route: Route) -> None:
        self.id = run.id
        self._run = run
        self._wait = route.wait

    def result(self, timeout: Duration | None = None) -> _Result:
        """Wait until the run has ended, and return its result. See `WorkflowRun.result`."""
        return self._wait(partial(self._run.result, timeout))

    def status(self) -> RunStatus:
        """Return the run's status, such as "running" or "failed"."""
        return self._wait(self._run.status)

    def cancel(self) -> None:
        """Cancel the job's run, unless it has already ended. See `WorkflowRun.cancel`."""
        self._wait(self._run.cancel)

    def terminate(self) -> None:
        """End the run at once as "cancelled". See `WorkflowRun.terminate`.

        This also works on a failed run, which then cannot be retried.
        """
        self._wait(self._run.terminate)

    def retry(self) -> None:
        """Run a failed job again under the same id."""
        self._wait(self._run.retry)

    def resume(self) -> None:
        """Let a paused run try again, with the code that is deployed now."""
        self._wait(self._run.resume)

    def __repr__(self) -> str:
        return repr(self._run).replace("WorkflowRun", "BlockingRun", 1)
