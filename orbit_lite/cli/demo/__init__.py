"""`orbit-lite demo`: a bank on a cluster of node processes, two of which are killed while transfers run.

bank      the accounts and the transfer, as a user writes them; the rest only drives and checks them
rows      read the CSV file into transfers and rejected rows, with line numbers
money     amounts as integers of cents
cluster   the node processes: start, watch, kill, restart, stop
play      run the transfers, kill nodes meanwhile, and count the money
report    the result, as JSON and as text
command   the verb
sample    the transfers that run if there is no file
"""

from orbit_lite import _lazy

__all__: list[str] = []

_lazy.offer(__name__)
