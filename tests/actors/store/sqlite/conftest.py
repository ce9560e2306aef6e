from tests.actors.collections.conftest import chat

__all__ = ["chat"]
