"""Lets protobuf messages be arguments, results and saved values of actors.

A message's class alone decides its form: protobuf's bytes for a whole state (`states`), and protobuf's JSON in any
other place (`protobuf_json`). `saved_forms` reads what release 0.9.0 has saved instead. `changes`, `renames` and
`oneofs` read what an earlier schema has saved. `unknown_bytes` keeps what JSON has no name for.

Nodes and clients load this package at their start. Other processes load it, and betterproto, for their first message.
"""
