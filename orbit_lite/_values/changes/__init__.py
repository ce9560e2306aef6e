"""How a value is read after its class has changed. One rule holds wherever it was saved.

A field that the class has gained takes its default, and one that it has lost is kept (`unknown`). A type may become a
union, and the reverse (`members`). All else takes an upgrade (`upgrades`). What the JSON does not tell, a stamp may.
A pydantic class may also bring its own upgrades (`models`).

Each annotation has a second converter, which adapts old values (`build.conversion_of`). So all places that save values
get the same rule, and only a value that does not fit today's class pays for it.
"""
