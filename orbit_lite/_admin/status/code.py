"""Digests of the code behind a node's actor types, by which `orbit-lite doctor` compares nodes."""

from __future__ import annotations

import hashlib
import sys
from contextlib import suppress
from pathlib import Path

from orbit_lite.actors import ActorRegistry

__all__ = ["CodeDigests"]


class CodeDigests:
    """by_type: covers the modules that define the actor's class, its bases and its state's class.

    Files are read when a type is registered: a deploy replaces them while the node still runs the old code. A type
    without a source file has no digest.
    """

    def __init__(self, registry: ActorRegistry) -> None:
        self.by_type: dict[str, str] = {}
        self._registry = registry
        self._modules: dict[str, bytes] = {}
        registry._watchers[self._note] = None
        self._note()

    def _note(self) -> None:
        for actor_type in map(self._registry.get, self._registry.types):
            if actor_type is None or actor_type.name in self.by_type:
                continue
            classes = [*actor_type.cls.__mro__, *([] if actor_type.state is None else [actor_type.state.cls])]
            names = dict.fromkeys(cls.__module__ for cls in classes)
            digests = [self._of(name) for name in names if name.partition(".")[0] not in sys.stdlib_module_names]
            if any(digests):
                self.by_type[actor_type.name] = hashlib.sha256(b"".join(digests)).hexdigest()[:8]

    def _of(self, module: str) -> bytes:
        """Return the digest of a module's file, whatever its lines end with; empty if it cannot be read."""
        if module not in self._modules:
            self._modules[module] = b""
            with suppress(OSError):
                if file := getattr(sys.modules.get(module), "__file__", None):
                    self._modules[module] = hashlib.sha256(b"\n".join(Path(file).read_bytes().splitlines())).digest()
        return self._modules[module]
