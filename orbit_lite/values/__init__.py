"""Conversion of values to JSON and back, by their annotations. Arguments, results, states and errors all use it.

Writing is strict: it refuses a value that would not come back equal, and says where that value is. `_build` makes the
converter of an annotation from those of `_scalars`, `_texts`, `_containers`, `_classes` and `_models`.
"""

__all__: list[str] = []
