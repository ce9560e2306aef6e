"""The manual's durable examples work with quoted, unquoted and postponed annotations, and with lazy imports."""

import pytest

from tests import needs
from tests.docs.pages import ROOT, follow
from tests.laws.styles.styles import STYLES, restyled

PAGES = [
    "actors",
    "change-a-workflow",
    "collections",
    "django-tasks",
    "fan-out",
    "jobs",
    "live-updates",
    "long-work",
    "queries",
    "queues",
    "saga",
    "simulation",
    "synchronous-code",
    "testing",
    "transactions",
    "two-phase-commit",
    "workflows",
]
MARKS = {"django-tasks": needs.django_tasks}


@pytest.mark.slow
@pytest.mark.pypy
@pytest.mark.timeout(600)  # some start many processes
@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("name", [pytest.param(name, marks=MARKS.get(name, ())) for name in PAGES])
@needs.shell
def test_a_page_can_be_followed_in_each_style(name, style, reader, request):
    save, execute = reader.save, reader.execute
    reader.save = lambda file, code: save(file, restyled(code, style) if file.endswith(".py") else code)
    reader.execute = lambda page, line, code: execute(page, line, code if line == 0 else restyled(code, style))
    follow(ROOT / "docs/app" / f"{name}.md", reader, request)
