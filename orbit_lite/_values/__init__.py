"""Conversion of values to JSON and back, by their annotations. Arguments, results, states and errors all use it.

Writing is strict: it refuses a value that would not come back equal, and says where that value is. `build` makes the
converter of an annotation from those of `scalars`, `texts`, `containers`, `classes` and `models`.
"""

__all__: list[str] = []
