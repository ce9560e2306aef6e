from tests.services.conftest import connect, serve, stack, until

__all__ = ["connect", "serve", "stack", "until"]
