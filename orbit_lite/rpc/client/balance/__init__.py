"""Calls to a service that has several endpoints.

These files decide, without I/O:

    service_config   reads gRPC's JSON into the values of `rules`
    backend          what a balancer knows of one endpoint
    policies         pick_first, round_robin, least_request, weighted
    outliers         which endpoints fail so much more than others that they are ejected
    balancer         picks an endpoint: by locality, then by policy
    attempts         whether and when a call gets another attempt: failover, retry, hedging

These carry it out:

    resolve          finds the addresses, and follows their changes
    watches          follows the health and the load of one endpoint
    member           connects to one endpoint, and learns from its calls
    group            keeps the members, and lets calls wait for one
    course           makes the attempts of one call
    call, channel    are what stubs use
"""
