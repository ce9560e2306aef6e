"""Workflows: methods whose progress is saved step by step, so that they survive crashes and can wait for days.

The engine has three parts on a common base. Each folder imports only from those below it:

    control/        starts, stops, resumes and retries runs, for callers, operators, parents and queues
    execution/      runs the steps that a run's code asks for, and saves their outcomes
    replay/         runs that code against the saved steps. It does no I/O.
    activation/     what the runs of one actor share: its turns, scheduled calls, inbox of signals, and queue tickets

The files here are what callers and the lower layers of the actor system see:

    declaring, catalog      `@workflow`; the queues and schedules that a node's classes declare
    handle, targets, stops  a caller's side of a run
    launching, keywords     what `launch` does; which keyword arguments it and `step` forward
    messages, keyed_calls   the forms of the calls about runs
    guards, deadlocks, deliveries, step_waits       what workflows add to turns, transactions and scheduled calls
    own_code                tells whether a workflow's own code is running
    missing                 names the types that no node hosts
    launchers, telemetry    who has launched a run; its metrics and spans

`orbit_lite.actors.runs` has the saved rows, and their states.
"""

from orbit_lite._base import lazy as _lazy

_lazy.offer(__name__)  # for `primitives`, which loads with the engine
