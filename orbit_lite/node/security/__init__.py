"""How a node protects its cluster: it guards calls, enrols members, and renews certificates."""
