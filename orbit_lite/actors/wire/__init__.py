"""Converts the calls and records of actors to their protobuf messages, and back."""
