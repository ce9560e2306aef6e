from tests.services.conftest import connect, serve, stack

__all__ = ["connect", "serve", "stack"]
