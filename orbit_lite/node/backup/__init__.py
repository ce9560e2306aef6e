"""Backups of a cluster: taking them once or continuously, saving the cluster's keys with them, and restoring them."""
