"""The simulated nodes, log and network under `MemoryCluster` and `@simulate`.

They run on the kernel of `orbit_lite.testing.simulation`. Between the network and the log runs the code that ships.
"""
