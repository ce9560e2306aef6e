"""The simulations of actors, directories and leases, on the kernel of `orbit_lite.testing.simulation`."""
