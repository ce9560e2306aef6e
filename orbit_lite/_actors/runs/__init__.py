"""What is saved of workflow runs. Queues and the workflow engine both build on it.

states      the states of a run and of a step, and their transitions
rows        a run, a step and a signal; `links` has the parts that name other runs, and `encoding` their bytes
failures    the tracebacks of failed attempts and runs
problems    what the saved sentences of a row mean
spaces      where the rows lie in their actor, and how a turn reads and writes them
reading     reads them from the store, without the actor
marks       the scheduled calls that stand for failed and paused runs
listing     finds runs by their status or id; `query` is its request
"""
