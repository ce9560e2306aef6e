"""An editor who uses Wagtail's admin pages. Each line of stdin names a method, whose result is printed."""

import sys
import time

import django
from django.apps import apps
from django.contrib.auth import get_user_model
from django.test import Client
from store.interface import signals


class Editor:
    def __init__(self):
        self._results = []
        signals.task_enqueued.connect(self._note)
        self._pages = apps.get_model("wagtailcore", "Page").objects
        self._client = Client()
        self._client.force_login(get_user_model().objects.create_superuser("editor"))

    def _note(self, task_result, **_):
        self._results.append(task_result)

    def _post(self, path, title):
        return self._client.post(path, {"title": title, "slug": title.lower(), "action-publish": "1"}).status_code

    def publish(self, title):
        return self._post(f"/admin/pages/add/home/homepage/{self._pages.get(depth=2).pk}/", title)

    def rename(self, old, new):
        return self._post(f"/admin/pages/{self._pages.get(title=old).pk}/edit/", new)

    def outcomes(self):
        for result in self._results:
            while not result.is_finished:
                time.sleep(0.02)
                result.refresh()
        return " ".join({result.status for result in self._results})

    def search(self, word):
        found = self._client.get("/search/", {"query": word}).context_data["search_results"]
        return " ".join(page.title for page in found) or "nothing"


if __name__ == "__main__":
    django.setup()
    editor = Editor()
    for line in sys.stdin:
        name, *words = line.split()
        sys.stdout.write(f"{getattr(editor, name)(*words)}\n")
