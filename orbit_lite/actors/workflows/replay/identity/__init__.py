"""Identifies the steps of a run, so that a replay gives each saved result to the right step. Copies their arguments.

    arguments   a step is known by its name, the actor that it calls, and its plain arguments
    data        the digest of the data in a step's other arguments, and in its function
    copies      each attempt gets its own copies of collections and records
    objects     looks into records without running their code
    earlier     the digest that release 0.3.0 has saved instead of `data`
    twins       warns of steps that cannot be told apart

A *record* is an instance of a dataclass, an attrs class or a pydantic model. All other objects are *opaque*: they are
passed as they are, and are not read, copied or compared.
"""
