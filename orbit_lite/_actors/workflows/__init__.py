"""Workflows: methods whose progress is saved step by step, so that they survive crashes and can wait for days.

    handle      a caller's side of a run
    declaring   `@workflow`, and the calls that it adds to an actor
    service     the runs of one actor: starts executions, and gives them turns and scheduled calls
    execution   one run while it is in memory: decides what happens next, runs its steps, and saves them
    control     serves those calls; children, listings, retries, and what else reaches a run from outside
    proof       decides whether changed code fits a run, by `trials`
    replay      runs the workflow's own code against the saved steps. It does no I/O.
    requests    what that code can wait for
    identity    describes a step; `history` finds the saved row of a request
    failures    the exceptions of steps; `exception_classes` notices a class that has moved
    defaults    a run's default arguments
    loop        the code's event loop; `branches` has its tasks

`orbit_lite._actors.runs.rows` has the rows.
"""

from orbit_lite import _lazy

_lazy.offer(__name__)  # most clients need none of the modules
