"""The directory of a cluster without consensus: each node trusts the answers from the other nodes' addresses."""
