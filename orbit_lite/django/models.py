"""The table of `OutboxBackend`."""

from django.db import models

from orbit_lite.django.settings import uses_outbox


class PendingTask(models.Model):  # type: ignore[misc]  # Django ships no types
    """A row of the outbox table: an enqueued task that waits for a node to start it.

    A node deletes the row once it has durably saved the workflow run that executes the task.
    """

    id = models.BigAutoField(primary_key=True)
    result_id = models.CharField(max_length=64, unique=True)
    #: The alias in `TASKS`.
    backend = models.TextField()
    task_path = models.TextField()
    #: The `Call`, as JSON in ASCII. A JSONField would reorder keys, and refuse NUL, on PostgreSQL.
    payload = models.TextField()
    #: The negated priority, since older releases of MariaDB have no descending index.
    niceness = models.SmallIntegerField(default=0)
    #: From when a node may claim the row, in Unix milliseconds; 0 if none has claimed it yet.
    due = models.BigIntegerField(default=0)
    #: The number of the latest claim; see `claims`.
    claim = models.BigIntegerField(default=0)
    #: How often its run could not be started, and the latest exception as "module.Class: text".
    failures = models.IntegerField(default=0)
    problem = models.TextField(default="")

    class Meta:
        abstract = not uses_outbox()
        default_permissions = ()
        indexes = (models.Index(fields=["due", "niceness", "id"], name="orbit_lite_pendingtask_next"),)
