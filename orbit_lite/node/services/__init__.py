"""The services that only a node offers, and its calls to the same services of other nodes."""
