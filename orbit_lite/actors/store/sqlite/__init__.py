"""The SQLite file in which a member of Raft keeps the records of all durable actors.

While another program locks the file, a running node logs a warning, and its writes to the file wait. Calls slow down
once 8 MiB of changes are unwritten, and wait at 32 MiB. If other members send more, the node's event loop blocks at 64
MiB. A node that stops under such a lock loses nothing: its log has the changes. A starting node waits 5 seconds for a
file that it cannot read, and then fails with StoreLocked.
"""
