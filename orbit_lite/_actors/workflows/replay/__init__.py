"""Runs a workflow's own code against the saved steps of a run. It does no I/O, and has only the clock that it is given.

Read these first, in this order:

    requests      what the code waits for
    replay        decides which requests may run, and gives the code their outcomes
    making        makes the requests, and notices those that are never awaited
    history       finds the saved row of a request; `old_rows` does so for release 0.2.0
    outcomes      the order in which the code gets outcomes, and the values that it gets

If the code has changed since the rows were saved:

    mismatches    how it can differ from them
    additions     the requests that it has added before saved rows
    comparison    the steps whose objects hold other data
    proof         decides whether it fits, by the replays of `trials`; the owner of a run begins with `replayed`

Each of the rest can be read alone:

    patches, uuids, defaults, queued_calls    what else must be the same in each replay
    failures, exception_classes               the exceptions of steps
    sizes         the limit on a saved value
    contexts      the context variables of the code and of its steps
    identity/     the digests that tell steps apart
    tasks/        the event loop on which the code runs, and its tasks
"""
