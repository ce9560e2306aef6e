"""The parts of a program that serves without a node. `RaftApp` and `orbit-lite run` are built from them."""
