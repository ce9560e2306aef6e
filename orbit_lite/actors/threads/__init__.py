"""The threads on which the blocking functions of one actor system run.

job     one run of a function, and the workflow step that it belongs to
pool    gives jobs their threads
places  decides which job is next
pace    delays jobs that compute, so that the event loop gets the GIL
"""

from orbit_lite._base.background import has_working_threads
from orbit_lite.actors.threads.job import Job, Lane, NotBegun, StepJobs, current_job, current_step, still_waiting
from orbit_lite.actors.threads.pool import Threads

__all__ = [
    "Job",
    "Lane",
    "NotBegun",
    "StepJobs",
    "Threads",
    "current_job",
    "current_step",
    "has_working_threads",
    "still_waiting",
]
