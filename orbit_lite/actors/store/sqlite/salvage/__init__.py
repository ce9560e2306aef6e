"""Gets the records out of the folder of a stopped node, however damaged it is, and changes nothing in it.

**An actor comes out as the folder had it, or is listed as lost or damaged.** Where the folder cannot tell which actors
a loss concerns, the loss itself is listed. So a salvage that lists nothing has all that the node has acknowledged.

losses      what is known to be missing
copying     copies the rows that pass their checks into a new file
replaying   applies the entries of the log that the file lacks
folder      does both, and opens the result
"""
