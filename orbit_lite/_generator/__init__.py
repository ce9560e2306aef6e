"""Generates Python modules from .proto files."""

__all__: list[str] = []
