"""Makes a node lose what it knows of a run, so that it must replay the run."""

from contextlib import nullcontext
from unittest.mock import patch

from orbit_lite import ClusterError
from orbit_lite.actors.workflows.execution.ledger import Ledger


def lose(host, run_id):
    """End a run's execution at once, if it has one, and begin the next from the rows."""
    executions = host.turns.attachment.executions
    if executions.discard(run_id):
        executions.begin(run_id)


def replaying(is_wanted):
    """Lose each execution as soon as it has saved an outcome."""
    deliver, save, confirm = Ledger.deliver, Ledger.write_rows, Ledger.confirm

    def lose_or_deliver(ledger):
        if any(ledger.outcome_queue.values()) and not (
            ledger.results or ledger.unsaved or ledger.host.is_writing_without_turn
        ):
            lose(ledger.host, ledger.run.id)
            raise ClusterError("lost")
        deliver(ledger)

    def save_and_lose(ledger):
        has_result = any(one.outcome for one in ledger.unsaved)
        save(ledger)
        if has_result and not (ledger.unsaved or ledger.results or ledger.replay.has_stopped):
            lose(ledger.host, ledger.run.id)

    def confirm_and_lose(ledger, request):
        confirm(ledger, request)
        lose(ledger.host, ledger.run.id)

    patches = patch.multiple(Ledger, deliver=lose_or_deliver, write_rows=save_and_lose, confirm=confirm_and_lose)
    return patches if is_wanted else nullcontext()
