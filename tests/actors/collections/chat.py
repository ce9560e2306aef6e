"""A program with a state, indexes and both collections, which nodes in other processes load by its name."""

from dataclasses import dataclass
from typing import Annotated

from orbit_lite import DurableDict, DurableList, Indexed, Unique, actor, read_only


@dataclass
class Message:
    who: str
    text: str


@dataclass
class Room:
    owner: Annotated[str, Indexed] = ""
    slug: Annotated[str | None, Unique] = None


@actor("Chat")
class Chat:
    state: Room
    messages: DurableList[Message]
    posts: DurableDict[str, int]

    async def open(self, owner: str, slug: str) -> None:
        self.state = Room(owner, slug)  # fails, and changes nothing, if another room has this slug

    async def say(self, who: str, text: str) -> int:
        self.posts[who] = await self.posts.get(who, 0) + 1
        return self.messages.append(Message(who, text))

    @read_only
    async def page(self, start: int) -> list[Message]:
        return await self.messages.slice(start, start + 50)

    @read_only
    async def posts_of(self, who: str) -> int:
        return await self.posts.get(who, 0)


async def rooms_of(node, owner: str) -> list[str | None]:
    return [room.slug async for key, room in node.find(Chat, owner=owner)]
