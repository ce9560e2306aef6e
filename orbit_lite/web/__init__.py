"""The public names of the admin port. Its code is in `orbit_lite._admin`."""

from orbit_lite import _lazy
from orbit_lite._admin.page.application import Application, Subject
from orbit_lite._admin.page.port import AdminPort

__all__ = ["AdminPort", "Application", "Subject"]

_lazy.offer(__name__)
