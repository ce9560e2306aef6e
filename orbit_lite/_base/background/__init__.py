"""Run tasks and threads in the background, and keep an event loop responsive beside threads that hold the GIL."""

from orbit_lite._base.background.gil import gil_problem as gil_problem
from orbit_lite._base.background.gil import note_gil_holder as note_gil_holder
from orbit_lite._base.background.gil import share_gil
from orbit_lite._base.background.tasks import Tasks, report_failure, spawn
from orbit_lite._base.background.tasks import create_task as create_task
from orbit_lite._base.background.threads import after_exit_handlers as after_exit_handlers
from orbit_lite._base.background.threads import busy_loops as busy_loops
from orbit_lite._base.background.threads import has_working_threads as has_working_threads
from orbit_lite._base.background.threads import is_exiting as is_exiting
from orbit_lite._base.background.threads import start_thread
from orbit_lite._base.system import in_forked_child

__all__ = ["Tasks", "in_forked_child", "report_failure", "share_gil", "spawn", "start_thread"]
