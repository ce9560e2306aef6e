"""Keeps the records of durable actors in a database that speaks PostgreSQL's protocol. Read store.py first.

Listings, exports, imports, `actors check` and scans read in pages: for 100 jobs, each takes at most 30 round trips. A
loop over a collection reads 32 items, and then 1,000 items or 1 MiB at a time. A write carries up to 1.5 MiB of
changes, or one larger call or transaction. A reply for over four actors ends after 2 MB, and further statements read
the rest.

A node presumes that the rows are as it last wrote them, and the statement that writes an entry checks that.
"""
