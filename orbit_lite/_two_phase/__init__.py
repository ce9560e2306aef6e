"""Two-phase commit with participants outside the cluster's log: databases, other clusters and Orbit-RS."""

__all__: list[str] = []
