"""What tells the steps of a run apart, and what becomes of the objects that they are given.

    arguments   a step is known by its name, the actor that it calls, and its plain arguments
    data        the digest of the data in its other arguments, and in its function
    copies      each attempt gets its own copies of collections and records
    objects     looks into records without running their code
    earlier     the digest that release 0.3.0 has saved instead of `data`

All other objects are opaque: they are passed as they are, and are not read, copied or compared.
"""
