import pytest

from orbit_lite.model import Identity, Role
from tests.helpers.browser import Browser
from tests.node.admin.page.visitor import Visitor


@pytest.fixture
def tokens():
    """The name of each role is a token for it."""
    return {role.value: Identity("default", "ann", frozenset({role})) for role in Role}


@pytest.fixture(scope="module")
def browser():
    with Browser(390, 800) as window:
        yield window


@pytest.fixture
def visitor(browser):
    """A visitor with a phone."""
    browser.problems.clear()
    yield Visitor(browser)
    assert browser.run("document.documentElement.scrollWidth") <= 390, "a phone has to scroll to the side"
    assert [problem for problem in browser.problems if "Failed to load resource" not in problem] == []
    browser.open("about:blank")
