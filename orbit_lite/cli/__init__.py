"""The command-line program `orbit-lite`. This package exports nothing; `main.main` is the entry point."""

from orbit_lite import _lazy

__all__: list[str] = []

_lazy.offer(__name__)
