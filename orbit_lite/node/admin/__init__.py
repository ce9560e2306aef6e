"""What operators see of a node and do to it: reports, health, diagnosis, rebalancing, and the admin page."""
