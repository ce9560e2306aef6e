"""The admin port: a page, probes and metrics over plain HTTP, for people and operations tools.

The page updates once a second, plus a second for each further 50 nodes above 50, and gives up a request after 60 s. The
numbers of failed runs, paused runs and parked calls follow within two updates, or up to 15 s later where counting them
is slow. A node that has died counts in *Methods* for a minute after its last report.

*Methods* has failing methods first, and then the slowest. *Waiting* reads the first 100 scheduled calls. A parked call
has no button there if its name and its actor's have over 2,000 characters together.

A search takes a label as the page shows it, a plain id, or the start of a key. If that finds nothing, it ignores the
blanks around the text. The search for runs reads a text as an actor's label only if no run has it as its id. The format
of `/events` is unstable.
"""
