"""Settings that cannot work are named at the start, and defaults that are too low are raised."""

import re
from pathlib import Path

import pytest

from tests import needs
from tests.django.commands import in_project, outcomes, python, text_of

pytestmark = [
    pytest.mark.repeated(by="oldest"),
    pytest.mark.slow,
    pytest.mark.timeout(400),
    needs.any_django_tasks,
    pytest.mark.repeated(by="pythons"),
]

SETTINGS = """
from store.settings import *
ROOT_URLCONF = "crowd"
TASKS = {"default": {"BACKEND": "orbit_lite.django.OutboxBackend", "QUEUES": QUEUES, "OPTIONS": %r}}
DATABASES = {"default": %r}
"""
CROWD = """
import threading
from store.interface import task
from store.tasks import add
urlpatterns = []
everybody = threading.Barrier(24, timeout=60)
@task
def gather():
    add.func(1)
    everybody.wait()
"""
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}


@pytest.fixture
def configure(monkeypatch):
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    Path("crowd.py").write_text(CROWD, encoding="utf-8")

    def write(database=SQLITE, **options):
        Path("settings.py").write_text(SETTINGS % (options, database), encoding="utf-8")

    return write


@pytest.fixture
def with_pool(postgres, request):
    """Return a function that returns the settings of a new database with a pool."""
    pytest.importorskip("psycopg_pool")
    postgres.sql(f"create database {request.node.name}")
    database = {"NAME": request.node.name, "USER": "postgres", "HOST": "127.0.0.1", "PORT": postgres.port}
    return lambda pool: database | {"ENGINE": "django.db.backends.postgresql", "OPTIONS": {"pool": pool}}


def codes(text):
    return re.findall(r"orbit_lite\.(W\d+)", text)


def check():
    return python("-m", "django", "check")


def test_the_default_threads_and_pool_are_raised(configure, with_pool, serve):
    configure(with_pool(True), concurrency=12)
    assert codes(python("-m", "django", "migrate") + check()) == []
    serve()
    code = """
from crowd import gather
print(*(gather.using(queue_name=name).enqueue().id for name in ["default", "slow mail"] * 12))
"""
    assert outcomes(*in_project(code).split()) == ["gather [] None"] * 24
    assert codes(text_of("node.log")) == []


def test_a_pool_that_is_set_too_low_is_named(configure, with_pool, serve):
    configure(with_pool({"max_size": 17}))
    assert codes(check()) == []
    configure(with_pool({"max_size": 100}), concurrency=None)
    assert "async tasks have no limit" in check()
    configure(with_pool({"max_size": 16}))
    assert "at most 16 connections, but a node needs 17" in check()
    serve("--skip-checks")
    assert codes(text_of("node.log")) == ["W002"]


def test_threads_that_are_set_too_low_are_named(configure, serve, monkeypatch):
    monkeypatch.setenv("ORBIT_ACTOR_BLOCKING_THREADS", "15")
    configure(subprocess=True)
    assert codes(check()) == []
    configure(SQLITE | {"OPTIONS": {}})
    assert "allow 16 tasks at a time, but a node has only 15 threads" in check()
    serve("--skip-checks", "--shards", "2")
    assert codes(text_of("node.log")) == ["W001", "W003"]


def test_a_wrong_setting_of_the_node_is_named(configure, monkeypatch):
    configure()
    monkeypatch.setenv("ORBIT_ACTOR_BLOCKING_THREADS", "many")
    assert "(orbit_lite.W004) A node cannot start: ORBIT_ACTOR_BLOCKING_THREADS" in check()
