"""Whole clusters of durable actors in virtual time: a bank whose nodes die while its customers move money.

    report = run_bank(seed)
    assert report.ok, report.problem

Between the simulated network and the simulated log runs the code that ships: actors, records, transactions, two-phase
commit and scheduled calls. `BANK_RULES` are checked after every entry of the log, and at the end.
"""
