"""Workflows: methods whose progress is saved step by step, so that they survive crashes and can wait for days.

    handle      a caller's side of a run
    declaring   `@workflow`, and the calls that it adds to an actor
    service     the runs of one actor: starts executions, and gives them turns and scheduled calls
    execution   one run while it is in memory: decides what happens next, runs its steps, and saves them
    control     serves those calls; children, listings, retries, and what else reaches a run from outside
    primitives  the users' side of a workflow's code: `step`, `sleep`, `wait` and their kin
    replay      runs that code against the saved steps. It does no I/O.

`orbit_lite._actors.runs.rows` has the rows.
"""

from orbit_lite import _lazy

_lazy.offer(__name__)  # most clients need none of the modules
