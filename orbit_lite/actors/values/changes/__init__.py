"""Reads saved values whose class has changed since. The same rules hold wherever a value was saved.

- A field that the class has gained takes its default. A field that the class has lost is kept (`unknown`).
- A type may become a member of a union, or stop being one (`members`).
- Any other change needs an upgrade function (`upgrades`). A pydantic class may bring its own upgrades (`models`).
- A stamp beside the value can tell which classes wrote it, where the JSON does not (`stamps`).

Each annotation has a second converter, which adapts old values (`build.conversion_of`). So all places that save values
follow the same rules, and only a value that does not fit today's class pays for them.
"""
