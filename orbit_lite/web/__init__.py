"""The public names of the admin port. Its code is in `orbit_lite.admin`."""

from orbit_lite.admin._web.application import Application, Subject
from orbit_lite.admin._web.port import AdminPort

__all__ = ["AdminPort", "Application", "Subject"]
