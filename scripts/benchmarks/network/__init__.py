"""Scenarios of gRPC calls and messages, and the gRPC libraries that contend in them."""
