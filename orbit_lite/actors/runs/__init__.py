"""The stored form of workflow runs. Queues and the workflow engine both build on this package.

states          the states of a run and of a step, and their transitions
rows            a run, a step and a signal; `links` has the parts that name other runs, and `encoding` their bytes
failures        the tracebacks of failed attempts and runs
problems        reads facts from the error messages that rows store
spaces          where an actor stores the rows, and how a turn reads and writes them
reading         reads the rows from the store, without activating the actor
failure_flags   the dormant scheduled calls by which failed and paused runs are found
listing         finds runs by their status or id; `query` is its request
"""
