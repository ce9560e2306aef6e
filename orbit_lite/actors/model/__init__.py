"""The plain values that only actors, their stores and their directories need."""
