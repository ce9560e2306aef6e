"""How accepted work waits for busy actors. Such work is saved already, as a scheduled call is, and must get done."""
