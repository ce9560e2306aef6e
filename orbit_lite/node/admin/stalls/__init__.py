"""Notices a blocked event loop, and tells operators and the other members."""
