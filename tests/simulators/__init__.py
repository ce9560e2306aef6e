"""Our own simulators of actors, of the directory on etcd, and of leases; see docs/contributing/simulation.md."""
