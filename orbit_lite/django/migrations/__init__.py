"""The migrations of the outbox. A project without an `OutboxBackend` finds none here."""

from django.conf import settings

from orbit_lite.django.apps import uses_outbox

# Tools that walk through all packages import this module without settings.
if settings.configured and not uses_outbox():
    __path__ = []
