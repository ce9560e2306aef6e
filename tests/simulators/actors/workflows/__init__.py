"""Random workflows on a simulated cluster, against a plain model.

program   draws them, and runs them in an actor
model     follows the log and the outside world, and checks the rules
bookings  checks the rules for code that runs again
run       one seed: callers and faults
"""
