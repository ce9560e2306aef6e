"""The migrations of the outbox. A project without an `OutboxBackend` finds none here."""

import sys

# Tools that walk through all packages import this module without Django, or without its settings.
if "django.conf" in sys.modules and sys.modules["django.conf"].settings.configured:
    from orbit_lite.django.settings import uses_outbox

    if not uses_outbox():
        __path__ = []
