"""The reader and the writer behind `codec.json`."""
