"""Logs and metrics."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from orbit_lite import _lazy
from orbit_lite.telemetry.logs import (
    JsonFormatter,
    LastResort,
    RepeatFilter,
    TextFormatter,
    change_level,
    configure_logging,
)
from orbit_lite.telemetry.metrics import GRPC, OTHER_METHOD, CallStats, Histogram, MethodStats, Sample

if TYPE_CHECKING:
    from orbit_lite.telemetry.exposition import Exposition, expose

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

_lazy.offer(__name__, {"orbit_lite.telemetry.exposition": "Exposition expose"})
