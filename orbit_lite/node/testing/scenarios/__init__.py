"""`@simulate`: a user's test on the simulated cluster of `simulation.actors`.

decorator   makes one pytest case of each seed, and reports a failure
cluster     what the test gets: a client, its invariants, and `settle`
run         one seed: the nodes, their faults, and time
client      makes the test's calls
threads     runs blocking functions one at a time
trace       tells what has happened
"""
