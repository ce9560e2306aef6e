"""The parts of a call: its `attempts`, the `stream` of each, and the interface for code that has `driven` calls."""
