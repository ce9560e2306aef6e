"""The parts of a client's call: the retry loop, one attempt's stream, its states, and an interface for grpcio."""
