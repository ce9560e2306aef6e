"""A node on several cores: N event loops that exchange only bytes. A node with one shard never imports this package.

Shard 0 is the `OrbitNode` itself, with Raft, the directory, the records and everything for operators. The other shards
only run actors. Calls between shards are ordinary gRPC calls over Unix sockets, with the node's TLS if it has any. The
directory knows only nodes, and `node.services.actors.routes` narrows its answers to shards.

    shard 0                                        each other shard
    supervisor   starts, replaces ──── slot ────►  shard     runs the actors
    proxy        serves the ports ◄─── link ────►  remote    Directory and Records, through shard 0

Log handlers that a module does not create on import run in shard 0, and get all records, with the field `shard`.
"""
