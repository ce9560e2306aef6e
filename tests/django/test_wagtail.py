"""A site from `wagtail start`. Wagtail enqueues inside the request's transaction, to update its search index."""

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.django.commands import python, text_of
from tests.helpers.waiting import block_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.skipif(find_spec("wagtail") is None, reason="Wagtail is not installed"),
]

SETTINGS = """
from mysite.settings.dev import *
INSTALLED_APPS = list(dict.fromkeys([*INSTALLED_APPS, "django.contrib.postgres", "orbit_lite.django"]))
TASKS = {"default": {"BACKEND": "orbit_lite.django.OutboxBackend"}}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "wagtail", "USER": "postgres",
                         "HOST": "127.0.0.1", "PORT": %d, "ATOMIC_REQUESTS": True}}
"""
TITLES = {"Alder": "Otter", "Birch": "Panda", "Cedar": "Quail", "Hazel": "Raven", "Larch": "Sloth", "Maple": "Tiger"}


def test_search_finds_each_page_although_the_node_is_killed(postgres, serve, monkeypatch):
    monkeypatch.delenv("DJANGO_SETTINGS_MODULE")
    python("-m", "wagtail.bin.wagtail", "start", "mysite", ".")
    Path("settings.py").write_text(SETTINGS % postgres.port, encoding="utf-8")
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    postgres.sql("create database wagtail")
    python("-m", "django", "migrate")
    command = [sys.executable, "-um", "wagtail_editor"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as editor:

        def ask(line):
            editor.stdin.write(f"{line}\n")
            return editor.stdout.readline().strip()

        def edit_through_a_kill(node, edits):
            for number, edit in enumerate(edits):
                seen = len(text_of("node.log"))
                assert ask(edit) == "302"
                if number == 1:
                    block_until(lambda seen=seen: "state=RUNNING" in text_of("node.log")[seen:], within=None)
                    node.kill()
                    node.wait()
                elif number == 3:
                    node = serve()
            assert ask("outcomes") == "SUCCESSFUL"
            return node

        try:
            node = edit_through_a_kill(serve(), [f"publish {title}" for title in TITLES])
            assert [ask(f"search {title}") for title in TITLES] == list(TITLES)
            edit_through_a_kill(node, [f"rename {old} {new}" for old, new in TITLES.items()])
            assert [ask(f"search {title}") for title in TITLES.values()] == list(TITLES.values())
            assert {ask(f"search {title}") for title in TITLES} == {"nothing"}
        finally:
            editor.kill()
