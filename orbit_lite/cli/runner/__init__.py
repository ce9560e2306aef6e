"""`orbit-lite run`: serves a user's gRPC services with health, reflection, TLS and metrics, and without a node.

`processes` binds the ports and handles signals, and `workers` supervises several processes. Each process that serves
imports the user's modules by `loading`, and runs `serving`. A supervisor never imports them, so no worker inherits a
connection or a thread from it.

`orbit_lite.services.app` has the parts that it shares with `RaftApp`.
"""
