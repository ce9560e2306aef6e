"""Actors: their classes and references here, and all that they can do in one folder for each subject."""

__all__: list[str] = []
