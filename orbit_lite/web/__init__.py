"""The admin port: a page, probes and metrics over plain HTTP, for people and operations tools."""

from __future__ import annotations

from orbit_lite.web.application import Application, Subject
from orbit_lite.web.port import AdminPort

__all__ = ["AdminPort", "Application", "Subject"]
