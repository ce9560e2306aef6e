"""The manual of the last release, taken from git, can be followed on this version, with the changelog's steps."""

import re
import subprocess

import pytest

from releases import RELEASES, ROOT, NoHistory, unpack
from tests import needs
from tests.docs.pages import follow

#: What a reader of a page must change: words of the step in "Before you upgrade", the page's text, and the new text.
#: Empty this table after a release.
STEPS = {}
MARKS = {"README.md": [pytest.mark.gate], "docs/app/django-tasks.md": [needs.django_tasks]}


def released_pages():
    """Return the paths of the last release's pages for users; none if the checkout lacks its commit."""
    command = ["git", "ls-tree", "-r", "--name-only", RELEASES[-1], "README.md", "docs"]
    try:
        paths = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout.split()
    except OSError:
        return []
    return [path for path in paths if path.endswith(".md") and not re.search("contributing/|guides/|-older", path)]


@pytest.mark.slow
@pytest.mark.upgrade
@pytest.mark.timeout(600)  # some start many processes
@pytest.mark.parametrize("path", [pytest.param(path, marks=MARKS.get(path, ())) for path in released_pages()])
@needs.shell
def test_a_page_of_the_last_release_can_be_followed(path, reader, request, tmp_path_factory):
    try:
        reader.root = unpack(RELEASES[-1], tmp_path_factory.mktemp("manual"), ("README.md", "docs"))
    except NoHistory as error:
        pytest.skip(str(error))
    page = reader.root / path
    text = page.read_text(encoding="utf-8")
    for _, old, new in STEPS.get(path, ()):
        assert old in text
        text = text.replace(old, new)
    page.write_text(text, encoding="utf-8")
    follow(page, reader, request)


def test_the_changelog_has_each_step_that_a_page_needs():
    unreleased = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
    steps = " ".join(unreleased.partition("### Before you upgrade")[2].partition("\n### ")[0].split())
    assert [words for changes in STEPS.values() for words, _, _ in changes if words not in steps] == [], (
        "quote in STEPS only words of 'Before you upgrade' in CHANGELOG.md; after a release, empty STEPS"
    )
