"""The reader and the writer behind `codec.json`. The text format shares their limits, and how they find names."""
