"""The RPCs of transactions among actors, and of the participants in a two-phase commit."""
