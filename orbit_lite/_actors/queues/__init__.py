"""Queues of runs.

A run's row says whether it waits or holds a slot. The queue's actor has a ticket for it, and decides who is next. They
tell each other in direct calls, which may be lost or repeated. So a queued run enters until the queue answers, and the
queue reads the rows of those that hold its slots. With the audit, that also mends what an operator deletes or restores.
"""
