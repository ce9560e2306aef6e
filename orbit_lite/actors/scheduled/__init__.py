"""Scheduled calls: when they are due, and how they are delivered."""
