"""Converts Python values to JSON and back, guided by their annotations. Arguments, results, states and errors use it.

Writing is strict: it refuses a value that would not come back equal, and says where that value is. The module `build`
assembles the converter of an annotation from the converters in `scalars`, `texts`, `containers`, `classes` and
`models`.

Generic and recursive classes work, and so do recursive aliases. numpy's numbers become Python's, and Django's lazy
translations become text.
"""
