"""Generates Python modules from .proto files."""
