"""Pieces of scripted workflows: children, and steps that take long, fail or cancel."""

import asyncio


def child_of(me, script, *args, key="2", **options):
    return me.context.step(script, me.context.actor(type(me), key, **options).flow, script, *args)


def family(node, effects):
    """Return a workflow with children and grandchildren, which begin a step each millisecond."""

    async def effect(what):
        effects.append(what)
        await asyncio.sleep(0.001)

    async def tree(me, depth):
        await me.context.step("first", asyncio.sleep, 0)
        if depth:
            await asyncio.gather(*(child_of(me, "branch", depth - 1, key=key) for key in "12"))
        try:
            await me.context.wait("go")
            while True:
                await me.context.step("work", effect, "work")
        finally:
            await me.context.step("clean", effect, "clean")

    node.scripts["branch"] = tree
    return tree


async def fail(seconds=1):
    await asyncio.sleep(seconds)
    raise KeyError


async def cancel(me):
    await me.context.get_run(me.context.actor(type(me), "1").flow, "run").cancel()


async def hold(_):
    await asyncio.sleep(25)
