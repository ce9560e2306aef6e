from tests.actors.collections.scripted import chat

__all__ = ["chat"]
