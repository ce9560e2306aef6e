from tests.helpers.loopback import connect, serve, stack

__all__ = ["connect", "serve", "stack"]
