"""Starts runs and steers them from outside their code: for callers, operators, parents, queues and schedules.

loading         imports all others once a node needs them
hosting         the workflows of a node: what their calls do before and after their turns
cold            serves the calls that need no activation
unhosted        serves the calls about runs whose type no node hosts
actor_runs      assembles the parts for one active actor
operations      serves each request of `workflows.messages`, by one of the following
starting        creates runs
dequeuing       begins a run that has got its slot
steering        cancels, terminates and resumes; `retrying` retries, with the rows that `reopening` chooses
stopping        lets a stop reach all descendants
scheduler       times the schedules on each node; `schedules` is the side of their actors
deploys         wakes the paused runs that other code may fit
strays          answers for the steps whose actors have left this process
lost_runs       fires the dormant recoveries of runs whose executions are gone
delays          says whether load delays a run
"""
