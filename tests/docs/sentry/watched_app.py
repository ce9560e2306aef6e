"""A service with the page's interceptor for Sentry."""

import asyncio
import os

import sentry_sdk
from hello_proto.hello import GreeterBase, Greeting
from reported import report_crashes
from watchers import watch

from orbit_lite.rpc import NotFound, ServerApp
from orbit_lite.rpc.tracing import CallTracing


class Greeter(GreeterBase):
    async def greet(self, person):
        sentry_sdk.set_user({"id": person.name})
        await asyncio.sleep(0.2 if person.name == "bug" else 0.01)  # other calls set their users meanwhile
        if person.name == "bug":
            raise ZeroDivisionError
        if person.name == "stranger":
            raise NotFound("no such person")
        return Greeting(text="Hello!")


async def app():
    watch(sees_tasks=bool(os.environ["SEES_TASKS"]))
    yield ServerApp([Greeter()], interceptors=[report_crashes], tracing=CallTracing(0.0))
