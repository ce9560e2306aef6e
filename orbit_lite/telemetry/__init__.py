"""Logs and metrics. This package imports nothing from the library but its errors."""

from __future__ import annotations

import logging

from orbit_lite.telemetry.exposition import Exposition, expose
from orbit_lite.telemetry.logs import (
    JsonFormatter,
    LastResort,
    RepeatFilter,
    TextFormatter,
    change_level,
    configure_logging,
)
from orbit_lite.telemetry.metrics import GRPC, OTHER_METHOD, CallStats, Histogram, MethodStats, Sample

__all__ = [
    "GRPC",
    "OTHER_METHOD",
    "CallStats",
    "Exposition",
    "Histogram",
    "JsonFormatter",
    "MethodStats",
    "RepeatFilter",
    "Sample",
    "TextFormatter",
    "change_level",
    "configure_logging",
    "expose",
]

logging.getLogger("orbit_lite").addHandler(LastResort())
if not logging.getLogger("hpack").level:
    logging.getLogger("hpack").setLevel(logging.INFO)  # DEBUG logs all metadata, including tokens
