"""Runs a workflow's code again against the saved steps of a run, so that the run continues where it has stopped.

This package does no I/O, and gets its clock from its caller. Its words:

    request    something that the code waits for: a step, a child run, a slot of a queue, a signal or a timer
    row        the saved form of a request. A row with a result or an error is an *outcome*.
    position   how far the code has come: the number of the last outcome's row plus one
    branch     a task of the code, under a name that is the same in every replay
    added      said of a request that changed code makes before rows that are already saved
    trial      an extra replay that runs no steps, and only shows where the code would go
    owner      the caller of a replay, which runs its requests and saves their outcomes

Read these first, in this order:

    requests      what the code waits for
    replay        decides which requests may run, and gives the code their outcomes
    making        creates the requests, and notices requests that are never awaited
    history       finds the saved row of a request; `old_rows` does so for release 0.2.0
    outcomes      the order in which the code gets outcomes, and the values that it gets

If the code has changed since the rows were saved:

    mismatches    how the code can differ from the rows
    additions     the added requests
    comparison    the steps whose objects hold other data than their rows say
    proof         decides by `trials` whether the code fits the rows; the owner begins with `replayed`

Each of the rest can be read alone:

    patches, uuids, defaults, queued_calls    what else must be the same in each replay
    failures, exception_classes               the exceptions of steps
    sizes         the limit on a saved value
    contexts      the context variables of the code and of its steps
    identity/     the digests that tell steps apart
    tasks/        the event loop on which the code runs, and its tasks
"""
