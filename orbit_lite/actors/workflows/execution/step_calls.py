"""Gives a step a key that is the same in each attempt, and gives the step's calls ids that follow from that key."""

from __future__ import annotations

from hashlib import sha256

from orbit_lite.actors.call import ActorCall, current_call
from orbit_lite.actors.idempotency import is_from_key, origin_of
from orbit_lite.actors.runs.rows import key_for
from orbit_lite.actors.threads import Job
from orbit_lite.actors.turns.declared import Misuse
from orbit_lite.actors.workers import worker_step_key
from orbit_lite.actors.workflows.step_waits import note_key_read
from orbit_lite.model.participation import PROTECTED


def step_key() -> str:
    """Return an idempotency key for the running step of a workflow.

    Every attempt of the step gets the same key, and no other step of any run gets that key. Give it to outside
    services, or save it in the same transaction as the step's SQL.

    This also works in the actors that the step calls. Raises TypeError outside a step.
    """
    key = current_key()
    if not key:
        raise Misuse("`step_key()` works only in a function that a workflow runs by `self.context.step`")
    note_key_read()
    return key


def current_key() -> str:
    """Return the idempotency key of the running step, or "" outside a step.

    Unlike `step_key()`, this does not record in this process that the step has read its key.
    """
    call = current_call.get()
    if call is None:
        return worker_step_key.get()()
    call_id = call.identify()
    if is_from_key(call_id):  # its idempotency key has taken the place of the step's
        return sha256(f"{call.reference} {call_id}".encode()).hexdigest()[:32]
    return origin_of(call_id)


class StepCall(ActorCall):
    """An object that acts as the current call while a step runs, so that the step's calls of actors have a caller.

    Unlike a real call, it does not occupy the run's actor. So the actors that the step calls may call that actor back.
    """

    __slots__ = ("due", "holds_actors", "source")

    #: The `Ledger.name_of` the step, and the number of the attempt.
    source: tuple[str, int]

    def identify(self) -> str:
        """Return the call's id, which is computed on first use because most steps need none."""
        if not self.id:
            name, attempt = self.source
            self.id = f"{key_for(name)}/{attempt}"
        return self.id

    def add_job(self, job: Job) -> None:
        """Do nothing when a step starts a blocking function on a thread.

        An ordinary call records the job so that its actor can wait for it. An actor does not wait for a step's threads.
        """


class ReceiptedStepCall(StepCall):
    """A `StepCall` whose transaction can commit without waiting for the run's actor, if that actor is busy.

    The step's row is then saved in a scheduled call, a *receipt*, which later carries the row to the run; see
    `activation.receipts`.
    """

    __slots__ = ()

    transaction_prefix = PROTECTED
