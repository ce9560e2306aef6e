"""Jobs: plain functions that nodes run in the background. A job is a run of one step, on the engine of the workflows.

Each job is an actor type with one workflow, and each run has an actor whose key is the run's id. So runs spread over
the nodes, and during a deploy the directory sends the runs of a new job only to the nodes that have it. `actors.jobs`
makes that actor type.

    group       `Jobs`, which declares jobs, and which nodes host
    job         `Job`, by which programs launch and find runs
    routes      which node or client a launch goes through; `local_nodes` lists the nodes of this process
                `worker_client` is the client of a worker process
    feeders     start runs from outside the cluster
    blocking    a run's handle for synchronous code
"""
