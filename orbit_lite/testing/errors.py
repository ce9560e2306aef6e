"""The error of the helpers that start real processes."""


class ClusterFailed(Exception):
    """The processes did not reach the expected state in time; the message has the end of their logs."""
