"""OrbitClient, and how it chooses the node for a call."""
