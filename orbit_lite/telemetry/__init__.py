"""Logs and metrics."""

from typing import TYPE_CHECKING

from orbit_lite._base import lazy as _lazy

if TYPE_CHECKING:
    from orbit_lite.telemetry.exposition import Exposition as Exposition
    from orbit_lite.telemetry.exposition import expose as expose
    from orbit_lite.telemetry.logs import JsonFormatter as JsonFormatter
    from orbit_lite.telemetry.logs import RepeatFilter as RepeatFilter
    from orbit_lite.telemetry.logs import TextFormatter as TextFormatter
    from orbit_lite.telemetry.logs import change_level as change_level
    from orbit_lite.telemetry.logs import configure_logging as configure_logging
    from orbit_lite.telemetry.metrics import CallStats as CallStats
    from orbit_lite.telemetry.metrics import Histogram as Histogram
    from orbit_lite.telemetry.metrics import MethodStats as MethodStats
    from orbit_lite.telemetry.metrics import Sample as Sample

_lazy.offer(__name__)
