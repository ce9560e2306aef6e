"""Makes asyncio repeatable: given the same outcomes in the same order, a workflow's tasks do the same.

    timeline   where the code stands; this is the only time that it has
    loop       the event loop
    branches   names for tasks and futures, which are the same on every Python
    task       a task, and a cancellation that comes late for it
    cleanup    the blocks that such a cancellation lets finish; `bytecode` finds them
    ending     cancels the tasks that outlive the workflow's method
    onsets     where the exceptions in the code began

This package knows nothing of requests or of the rows of steps.
"""
