"""The directory of a cluster without consensus: each node trusts the answers from the other nodes' addresses.

A node announces itself to its seeds, and learns the addresses of the other nodes from them. It then asks the address in
each announcement. The sender is a member once that address has answered as the same node.
"""
