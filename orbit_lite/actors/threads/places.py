"""Decides which waiting job gets the next thread, so that workflow queues share the threads fairly.

The queue with the fewest threads goes first, and within a queue the oldest job. Work outside of any queue counts as one
more queue, in which the function with the fewest threads goes first. Among equals, the queue or function that has gone
longest without a new thread goes first. Calls that a caller waits for keep the order in which they came.

Nested jobs go before all these, and the pool always grows for them, because a thread waits for each.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from itertools import count
from typing import Final

from orbit_lite.actors.threads.job import Job, Lane

#: With the threads that wait for actors or were given up, a lane grows to this many times its size.
_GROWTH: Final = 8


class Places:
    """The waiting and running jobs of one kind of work (`Lane`) in the thread pool. It chooses the next job to start.

    Args:
        size: how many jobs normally work at a time. More may start, for example so that each workflow queue has at
            least one thread.
        is_strict: make no such exception to `size`, even if a workflow queue then has no thread at all.
    """

    def __init__(self, size: int, *, is_strict: bool = False) -> None:
        self._size = size
        self._is_strict = is_strict
        self._serials = count(1)
        self._nested: OrderedDict[Job, None] = OrderedDict()
        #: By kind, the jobs that wait, each with a serial number.
        self._queues: dict[str, OrderedDict[Job, int]] = {}
        #: By queue, a serial number for when it has last got a thread.
        self._served: dict[str, int] = {}
        #: The same by kind.
        self._served_kinds: dict[str, int] = {}
        #: The jobs that have a thread, and those of them that count against the lane's size.
        self.started: dict[Job, None] = {}
        self.holders: set[Job] = set()
        self.is_paused = False

    @property
    def waiting(self) -> list[Job]:
        """The jobs without a thread."""
        return [*self._nested, *(job for queue in self._queues.values() for job in queue)]

    def add(self, job: Job, *, is_nested: bool) -> None:
        """Add a job to the jobs that wait for a thread.

        `is_nested` says that the thread of another job is blocked until this job ends. Such a job gets a thread first.
        """
        if is_nested:
            self._nested[job] = None
        else:
            self._queues.setdefault(job.kind, OrderedDict())[job] = next(self._serials)

    def remove(self, job: Job) -> None:
        """Remove a job from the jobs that wait for a thread. Do nothing if it is not among them."""
        self._nested.pop(job, None)
        queue = self._queues.get(job.kind)
        if queue is not None:
            queue.pop(job, None)
            if not queue:
                del self._queues[job.kind]

    def take_next(self, is_in_pace: Callable[[Job], bool], new: Job | None) -> Job | None:
        """Choose the next waiting job that may start on a thread now, remove it from the waiting jobs, and return it.

        Return None if no job may start now.

        Args:
            is_in_pace: returns whether a job may start without delaying the event loop.
            new: the job that has just been submitted, if any.
        """
        if self.is_paused:
            return None
        if self._nested and len(self.holders) < self._size:
            return self._nested.popitem(last=False)[0]
        queues = sorted(self._queues.values(), key=self._rank) if len(self._queues) > 1 else self._queues.values()
        for queue in queues:
            job = next(iter(queue))
            if self._has_place(job, is_new=job is new) and is_in_pace(job):
                self.remove(job)
                self._served[job.queue] = self._served_kinds[job.kind] = next(self._serials)
                return job
        return None

    def _rank(self, queue: OrderedDict[Job, int]) -> tuple[int, ...]:
        """Return the key by which the first job of a queue competes for a thread. The lowest key wins."""
        job, serial = next(iter(queue.items()))
        kinds = [other.kind for other in self.holders if other.queue == job.queue]
        of_queue = len(kinds), self._served.get(job.queue, 0)
        if job.queue or job.lane is Lane.CALLER:
            return *of_queue, serial
        return *of_queue, kinds.count(job.kind), self._served_kinds.get(job.kind, 0), serial

    def _has_place(self, job: Job, *, is_new: bool) -> bool:
        has_room = len(self.holders) < self._size
        if self._is_strict:
            return has_room
        if len(self.started) >= self._size * _GROWTH:
            return all(other.queue != job.queue for other in self.started)
        if has_room:
            return True
        # A new step need not wait for threads that have outlived their steps. An older step must: their cancellation
        # may still be on its way to its run.
        return all(other.queue != job.queue or (is_new and other.is_late) for other in self.holders)
