"""What operators see of a node and do to it: reports, health, diagnosis, and the admin page."""
