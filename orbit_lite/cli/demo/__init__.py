"""`orbit-lite demo`: a bank on a cluster of node processes, two of which are killed while transfers run.

bank      the accounts and the transfer, as a user writes them; the rest only drives and checks them
play      run the transfers, kill nodes meanwhile, and count the money
report    the result, as JSON and as text
command   the options, and the entry point

`cluster` has the node processes, and `rows`, `money` and `sample` have the input.
"""
