"""What the runs of one active actor share. The execution of a run and its control both work through these parts.

engine      what the runs of all actors of an event loop share
host        turns, commits and scheduled calls of the actor; `writer` has what needs no activation
recoveries  when the recovery of a running run is due
intake      lets launches and upkeep give way to a backlog
inbox       sends signals
children    the calls between a parent and its children
queueing    a run's side of its queue, with `reports` to the queue and the `lending` of slots
halting     saves a pause or an end, and tells the callers in `waiters`
slots       the places that a step holds in the queues of its actors
receipts    saves a step's row while the actor is busy
stops       saves a cancellation or termination while the actor is busy
effects     lets a step's function outlive the activation; `runners` asks another process for its outcome
suspects    the runs that may have ended their nodes go on one at a time
services    holds them together
"""
