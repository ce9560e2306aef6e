"""Makes asyncio repeatable: given the same outcomes in the same order, a workflow's tasks do the same.

    timeline   the code's position in the run, and the only clock that the code has
    loop       the event loop
    branches   names for tasks and futures, which are the same on every Python
    task       a task that defers a late cancellation while it cleans up
    cleanup    finds the blocks that a late cancellation lets finish, with the help of `bytecode`
    ending     cancels the tasks that outlive the workflow's method
    onsets     records the position at which each exception first appeared

This package knows nothing of requests or of the rows of steps.
"""
