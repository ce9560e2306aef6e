import asyncio
import logging
import os
import sys
import threading
import time

from asgiref.sync import sync_to_async
from django.db import connection

from store.interface import task


class SoldOut(Exception):
    pass


@task
def add(first, second=1):
    with connection.cursor() as cursor:
        cursor.execute("select %s + %s", [first, second])
        return cursor.fetchone()


@task(priority=7, queue_name="slow mail")
def echo(*args, **kwargs):
    return args, kwargs


@task
async def nap(seconds):
    await asyncio.sleep(seconds)


@task
def sell():
    raise SoldOut("no tea")


@task
async def sell_async():
    raise SoldOut("no cups")


@task
def leave():
    sys.exit(3)


@task
def interrupt():
    raise KeyboardInterrupt


@task
async def interrupt_async(on_thread):
    await sync_to_async(interrupt.func)() if on_thread else interrupt.func()


@task
def no_json():
    return object()


@task(takes_context=True)
def look(context, word):
    result = context.task_result
    return [word, context.attempt, str(result.status), result.args, result.task.priority]


@task(takes_context=True)
def stubborn(context, attempts):
    if context.attempt < attempts:
        raise SoldOut(context.attempt)
    return len(context.task_result.errors)


@task(takes_context=True)
async def stubborn_async(context, attempts):
    return stubborn.func(context, attempts)


@task
def forward(number):
    return add.enqueue(number).id


meeting = threading.Barrier(2, timeout=20)


@task
async def meet():
    await sync_to_async(add.func)(1)
    await sync_to_async(meeting.wait)()


@task
def pad(length):
    return "x" * length


@task
def note(text):
    with open("notes", "a", encoding="utf-8") as file:
        file.write(f"{text}\n")


@task
def doze(seconds):
    time.sleep(seconds)


@task
def process_id():
    return os.getpid()


@task
def crash():
    os._exit(9)


@task
def count_queries():
    add.func(1)
    return len(connection.queries)


@task
def warn():
    logging.getLogger("django.mail").warning("a line of Django")
    logging.getLogger("store").warning("the last line")
