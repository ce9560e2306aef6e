"""The parts of a client's call: one attempt, sending and resending, the retry loop, the scope, and grpcio's view."""
