"""Queues, which limit how many runs are under way, and how many begin in a period, in the whole cluster.

A run's row alone says whether the run waits or holds a slot, so no way to end a run can leak a slot. The queue's actor
has a ticket for the run, and decides who is next. They tell each other in direct calls, which may be lost or repeated.
So a queued run enters until the queue answers, and the queue reads the rows of the runs that hold its slots. With the
audit, that also mends what an operator deletes or restores.

declaring   `Queue`, which users write
messages    what runs and queues tell each other
batcher     takes the notifications of a node's runs to their queues
actor       the queue's actor, which serves them and grants slots
scheduler   who is next; with `holders` for slots and their lending, and `rates`
rows        what a queue saves; `table` reads and writes that in a turn, and `listing` reads it without the actor
audit       finds the queued runs that their queue has lost
"""
