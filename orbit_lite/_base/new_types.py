"""The types of values that Python 3.14 and 3.15 have added. On an earlier Python, their tuples are empty."""

from __future__ import annotations

import builtins
import sys
from typing import Any

FROZEN_DICTS: tuple[Any, ...] = (vars(builtins)["frozendict"],) if sys.version_info >= (3, 15) else ()
SENTINELS: tuple[Any, ...] = (vars(builtins)["sentinel"],) if sys.version_info >= (3, 15) else ()
TEMPLATES: tuple[Any, ...] = ()
if sys.version_info >= (3, 14):
    from string.templatelib import Template

    TEMPLATES = (Template,)

#: Use this in place of `dict` to test a user's value, since `frozendict` is no subclass of `dict`.
DICTS: tuple[type[dict[Any, Any]], ...] = (dict, *FROZEN_DICTS)
