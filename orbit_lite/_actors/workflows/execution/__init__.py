"""A run while it is in memory. `life` drives it, and uses the other modules."""
