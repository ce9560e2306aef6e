"""Does what a run's code asks for: runs its steps, and saves their outcomes. Read the first four in this order.

execution       one run in memory: reads its rows, and replays its code. `executions` has those of an actor
driver          the loop that decides what the run does next
progress        how a step's outcome is saved, and what a crash at each moment means
attempt         one attempt at a step; `outside` and `in_cluster` have its kinds
ledger          numbers the rows, and gives the code its outcomes in that order
waiting         takes signals and the ends of times, from the `agenda`
ending          saves a pause, a new round or the end

notifications, tasks        what reaches an execution from outside; its asyncio tasks
starts, child_watch         children that have not started yet; children that do not end
claims                      slots for calls of the actor's own queued workflows
step_calls, made_calls      the ids of a step's calls; the results of those that a retry must not repeat
differences                 steps whose objects hold other data than when they ran
"""
