"""The migrations of the outbox. A project without an `OutboxBackend` finds none here."""

from orbit_lite.django.apps import uses_outbox

if not uses_outbox():
    __path__ = []
