"""The commands that show and change a cluster: its members, consensus and certificates."""
