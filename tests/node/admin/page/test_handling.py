"""The admin page in a person's hands: double clicks, pasted text, and a change of mind."""

import asyncio
import time

import pytest

from orbit_lite import ActorContext, InvocationFailed, OrbitNode, actor, workflow
from orbit_lite.model import Identity, Int32Key, NoKey, Role
from tests import needs
from tests.helpers.bank import Balance
from tests.helpers.browser import CHROMIUM, Browser
from tests.node.admin.page.visitor import Visitor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(CHROMIUM is None, reason="no Chromium is installed"),
    needs.signing,
]

#: The seconds between two clicks, and the number that the system gives the second one. Two taps may both be first.
DOUBLE_CLICKS = [(0.15, 2), (0.25, 1), (0.4, 1), (0.4, 2), (0.8, 2)]


class Outside:
    """What the actors reach beyond their node."""

    def __init__(self):
        self.bookings = 0
        self.is_open = asyncio.Event()
        self.is_audited = asyncio.Event()


OUTSIDE = [Outside()]


async def book() -> None:
    OUTSIDE[0].bookings += 1
    if not OUTSIDE[0].is_open.is_set():
        raise ConnectionError


@actor("Till")
class Till:
    state: Balance
    context: ActorContext

    async def deposit(self, cents: int) -> int:
        self.state.cents += cents
        return self.state.cents

    async def audit(self) -> str:
        OUTSIDE[0].is_audited.set()
        await OUTSIDE[0].is_open.wait()
        return "in order"

    @workflow
    async def ship(self) -> None:
        await self.context.step("book", book)
        await self.context.wait("signed")

    @workflow
    async def rest(self) -> None:
        await self.context.sleep("30d")


@pytest.fixture
def outside():
    OUTSIDE[0] = Outside()
    return OUTSIDE[0]


@pytest.fixture
async def node(tmp_path, tokens, outside):
    settings = {"new_cluster": True, "secure": True, "authenticate": tokens.get}
    async with OrbitNode(port=0, http_port=0, data_dir=tmp_path, actors=[Till], **settings) as node:
        yield node


@pytest.fixture(scope="module")
def browser():
    with Browser() as window:
        yield window


@pytest.fixture
async def visitor(browser, node):
    browser.problems.clear()
    visitor = Visitor(browser)
    await visitor.open(node.http_url)
    await visitor.click("#operate summary")
    yield visitor
    assert [problem for problem in browser.problems if "Failed to load resource" not in problem] == []
    await visitor.open("about:blank")


async def sign_in(visitor, token="operator"):
    await visitor.fill("#token", token)
    await visitor.click("#sign-in button")


async def find_actors(visitor, prefix=""):
    await visitor.sees("#actor-type", "Till")
    await visitor.fill("#actor-key", prefix)
    await visitor.click("#actor-filter button")


async def prepare_call(visitor, key, method, arguments=""):
    await visitor.click(f"#found button[value='Till:s:{key}']")
    await visitor.sees("#actor-name", f"Till:{key}")
    await visitor.fill("#call-method", method)
    await visitor.fill("#call-arguments", arguments)


async def open_failed_run(visitor, node):
    with pytest.raises(InvocationFailed):
        await (await node.launch(node.actor(Till, "a").ship, id="parcel")).result()
    await sign_in(visitor)
    await visitor.sees("#outcome", "Signed in")
    await visitor.run("location.hash = '#/run?actor=Till:s:a&id=parcel'")


async def test_a_double_click_calls_once_and_a_later_click_calls_again(visitor, node):
    await node.actor(Till, "a").deposit(100)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", "deposit", "1")
    for cents, (gap, count) in enumerate(DOUBLE_CLICKS, 101):
        await visitor.click("#call button", again_after=gap, count=count)
        await visitor.wait(f"result.textContent >= {cents} && !call.querySelector('button').ariaDisabled")
        assert await node.actor(Till, "a").deposit(0) == cents


async def test_a_doubled_or_held_enter_calls_once(visitor, node):
    await node.actor(Till, "a").deposit(100)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", "deposit", "1")
    enter = {"type": "keyDown", "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"}
    began = time.time()
    for delay, is_held in ((0, False), (0.3, False), (1.2, True)):
        await asyncio.sleep(began + delay - time.time())
        await visitor.command("Input.dispatchKeyEvent", **enter, autoRepeat=is_held, timestamp=began + delay)
        await visitor.wait("result.textContent >= 101 && !call.querySelector('button').ariaDisabled")
    assert await node.actor(Till, "a").deposit(0) == 101


async def test_a_double_click_retries_once_and_does_not_reach_cancel(visitor, node, outside):
    await open_failed_run(visitor, node)
    for bookings, (gap, count) in enumerate(DOUBLE_CLICKS, 2):
        await visitor.click("#run-actions .retry", again_after=gap, count=count)
        await visitor.sees("#steps", f"{bookings} attempts")
        await visitor.sees("#run-title", "has failed.")
        assert outside.bookings == bookings
        assert await visitor.shown("#run-outcome") == ["You have retried the run."]
        assert not await visitor.run("document.querySelector('#run-confirm').checkVisibility()")

    outside.is_open.set()
    await visitor.click("#run-actions .retry", again_after=0.4)
    await visitor.sees("#run-title", "is waiting.")
    assert not await visitor.run("document.querySelector('#run-confirm').checkVisibility()")
    await visitor.click("#run-actions .cancel")
    await visitor.click("#cancel-run", again_after=0.25)
    await visitor.sees("#run-title", "was cancelled.")


async def test_different_keys_have_different_labels_everywhere(visitor, node):
    keys = [77, "77", Int32Key(77), "a b", "a  b", "a   b", "a b ", "a\xa0b", NoKey(), "no-key"]
    for key in keys:
        await node.actor(Till, key).deposit(1)
    await sign_in(visitor)
    await find_actors(visitor)
    await visitor.wait(f"found.querySelectorAll('li').length === {len(keys)}")
    labels = set(await visitor.shown("#found li button"))
    assert len(labels) == len(keys)
    assert {"Till:77", 'Till:"77"', "Till:a b", 'Till:"a  b"'} <= labels
    await visitor.click("#found button[value='Till:s:a  b']")
    await visitor.sees("#actor-name", 'Till:"a  b"')

    for key in keys[:6]:
        await node.launch(node.actor(Till, key).rest, id="x  y")
    await visitor.wait("waiting.innerText.match(/wakes a waiting run/g)?.length === 6")
    waiting = {row.partition(" wakes")[0] for row in await visitor.shown("#waiting li")}
    assert len(waiting) == 6
    assert waiting <= labels

    await visitor.click("#to-runs")
    await visitor.wait("runs.children.length === 6")
    assert set(await visitor.shown("#runs bdi")) == {*waiting, '"x  y"'}
    await visitor.click("#runs a[href*='Till:s:77']")
    await visitor.sees("#run-facts", 'Till:"77"')


async def test_the_outcome_of_a_call_outlasts_another_actor_and_a_new_search(visitor, node, outside):
    for key in ("a", "b"):
        await node.actor(Till, key).deposit(1)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", "audit")
    await visitor.click("#call button")
    await visitor.click("#found button[value='Till:s:b']")
    await visitor.sees("#actor-name", "Till:b")
    outside.is_open.set()
    await visitor.sees("#browse", '"in order"')
    assert await visitor.shown("#last-call h3") == ["Your last call: audit() on Till:a"]
    assert await visitor.shown("#actor-name") == ["Till:b"]

    await find_actors(visitor, "nobody")
    await visitor.sees("#found", "No saved actor")
    assert not await visitor.run("call.checkVisibility()")
    assert await visitor.run("result.checkVisibility()")


async def test_the_outcome_of_a_retry_outlasts_the_page_of_its_run(visitor, node, monkeypatch):
    change, may_answer = node._visibility._run_pages.change, asyncio.Event()

    async def change_slowly(*request):
        await may_answer.wait()
        return await change(*request)

    monkeypatch.setattr(node._visibility._run_pages, "change", change_slowly)
    await open_failed_run(visitor, node)
    await visitor.click("#run-actions .retry")
    await visitor.click("#to-runs")
    await visitor.sees("#runs-note", "no such run")
    may_answer.set()
    await visitor.sees("body", "Run parcel of Till:a: You have retried the run.")


@pytest.mark.parametrize(
    ("token", "cause"),
    [("guess", "unknown or revoked"), ("client", "ann is no operator"), ("“operator”", "The token contains “")],
)
async def test_a_refused_sign_in_names_its_cause_and_allows_another(visitor, token, cause):
    await sign_in(visitor, token)
    await visitor.sees("#outcome.refused", cause)
    assert not await visitor.run("browse.checkVisibility()")
    await sign_in(visitor, " operator\u200b")
    await visitor.sees("#outcome:not(.refused)", "Signed in as ann.")


async def test_a_revoked_token_closes_all_that_it_has_opened(visitor, node, tokens):
    await node.actor(Till, "a").deposit(4711)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", "deposit", "1")
    operator = tokens.pop("operator")
    await visitor.run("call.requestSubmit()")
    await visitor.sees("#outcome.refused", "Sign in again")
    assert not await visitor.run("browse.checkVisibility()")
    assert await node.actor(Till, "a").deposit(0) == 4711

    tokens["operator"] = operator
    await open_failed_run(visitor, node)
    await visitor.sees("#run-traceback", "ConnectionError")
    del tokens["operator"]
    await visitor.sees("#outcome.refused", "Sign in again")
    await visitor.wait("token.checkVisibility() && !main.innerText.includes('ConnectionError')")
    tokens["new"] = operator
    await sign_in(visitor, "new")
    await visitor.sees("#run-traceback", "ConnectionError")


#: All that the page holds, also in hidden parts and in forms.
EVERYTHING = "document.title + main.outerHTML + [...document.querySelectorAll('input')].map(field => field.value)"


@pytest.mark.parametrize("is_revoked", [True, False], ids=["revoked", "signed out"])
async def test_nothing_of_an_operator_remains_for_the_next(visitor, node, tokens, is_revoked):
    tokens["bob"] = Identity("default", "bob", frozenset({Role.OPERATOR}))
    await node.actor(Till, "secret").deposit(4700)
    await node.launch(node.actor(Till, "secret").rest)
    await open_failed_run(visitor, node)
    await visitor.sees("#run-traceback", "ConnectionError")
    await visitor.click("#to-cluster")
    await find_actors(visitor, "secret")
    await prepare_call(visitor, "secret", "deposit", "11")
    await visitor.click("#call button")
    await visitor.sees("#result", "4711")
    await visitor.sees("#waiting", "Till:secret")
    await visitor.click("#pause")
    private = ("4711", "deposit(11)", "in book", "as ann")
    secrets = (*private, "secret", "parcel", "ConnectionError")  # each operator sees these in the overview
    assert [text for text in secrets if text not in await visitor.run(EVERYTHING)] == []

    if is_revoked:
        del tokens["operator"]
        await visitor.sees("#outcome.refused", "Sign in again")
    else:
        await visitor.click("#sign-out")
        await visitor.sees("#outcome", "You have signed out.")
    assert [text for text in secrets if text in await visitor.run(EVERYTHING)] == []
    await visitor.sees("#waiting", "Till:…")
    assert not await visitor.run("document.querySelector('#sign-out').checkVisibility()")

    await sign_in(visitor, "bob")
    await visitor.sees("#waiting", "Till:secret")
    await visitor.sees("#actor-type", "Till")
    assert [text for text in private if text in await visitor.run(EVERYTHING)] == []
    assert not await visitor.run("document.querySelector('#last-call').checkVisibility()")


async def test_runs_ask_a_visitor_without_a_token_to_sign_in(visitor):
    await visitor.click("#to-runs")
    await visitor.sees("#runs-note", "sign in to see runs")
    await sign_in(visitor)
    await visitor.sees("#runs-note", "no such run")


def delay(monkeypatch, node, name, token):
    """Hold up one token's requests. Return two events: the node has been asked, and it may answer."""
    answer, is_asked, may_answer = getattr(node._visibility, name), asyncio.Event(), asyncio.Event()

    async def answer_late(given, request):
        if given == token:
            is_asked.set()
            await may_answer.wait()
        return await answer(given, request)

    monkeypatch.setattr(node._visibility, name, answer_late)
    return is_asked, may_answer


async def receive_a_new_state(visitor, node):
    await node.actor(Till, "other").deposit(1)
    await visitor.wait("methods.textContent.includes('deposit')")


async def test_a_state_for_the_revoked_token_does_not_end_the_next_sign_in(visitor, node, tokens, monkeypatch):
    await open_failed_run(visitor, node)
    await visitor.sees("#run-traceback", "ConnectionError")
    is_asked, may_answer = delay(monkeypatch, node, "act", "new")
    tokens["new"] = tokens.pop("operator")
    await visitor.sees("#outcome.refused", "Sign in again")
    await sign_in(visitor, "new")
    await is_asked.wait()
    await receive_a_new_state(visitor, node)
    may_answer.set()
    await visitor.sees("#run-traceback", "ConnectionError")
    assert not await visitor.run("token.checkVisibility()")


async def test_a_late_refusal_of_the_revoked_token_does_not_ask_for_another_sign_in(visitor, node, tokens, monkeypatch):
    await open_failed_run(visitor, node)
    await visitor.sees("#run-traceback", "ConnectionError")
    is_asked, may_answer = delay(monkeypatch, node, "show_runs", "operator")
    await is_asked.wait()
    tokens["new"] = tokens.pop("operator")
    await visitor.sees("#outcome.refused", "Sign in again")
    await sign_in(visitor, "new")
    await visitor.sees("#run-traceback", "ConnectionError")
    may_answer.set()
    await receive_a_new_state(visitor, node)
    assert not await visitor.run("token.checkVisibility()")


async def test_the_next_sign_in_does_not_wait_for_a_call_of_the_revoked_token(visitor, node, tokens, outside):
    await node.actor(Till, "a").deposit(1)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", "audit")
    await visitor.click("#call button")
    await outside.is_audited.wait()
    tokens["new"] = tokens.pop("operator")
    await visitor.sees("#outcome.refused", "Sign in again. A request was still under way, and may have run.")
    await sign_in(visitor, "new")
    await visitor.sees("#outcome", "Signed in")
    shown = await visitor.texts("#result")
    outside.is_open.set()
    assert shown == [""]
    assert not await visitor.run("call.querySelector('button').ariaDisabled")


async def test_a_search_forgives_blanks_unless_they_belong_to_the_name(visitor, node):
    for key, run_id in (("a", "order-1"), ("b", "order-2"), ("c", "order-2 ")):
        await node.launch(node.actor(Till, key).rest, id=run_id)
        await node.actor(Till, key).deposit(1)
    await sign_in(visitor)
    await find_actors(visitor, "b ")
    await visitor.sees("#found", "Till:b")
    for typed, label in (("order-1 ", "Till:a"), ("\xa0order-2\u200b", "Till:b"), ("order-2 ", "Till:c")):
        await visitor.click("#to-runs")
        await visitor.wait("location.hash === '#/runs' && runs.children.length === 3")
        await visitor.fill("#run-id", typed)
        await visitor.click("#run-search button")
        await visitor.wait("run.checkVisibility()")
        await visitor.sees("#run-facts", label)


async def test_a_search_finds_each_actor_by_its_label(visitor, node):
    keys = [77, "77", Int32Key(77), "a  b", '"a  b"', "a\xa0b", "", NoKey(), "Till:77"]
    for key in keys:
        await node.actor(Till, key).deposit(1)
    await sign_in(visitor)
    await find_actors(visitor)
    await visitor.wait(f"found.querySelectorAll('li').length === {len(keys)}")

    async def first_found(typed):
        await visitor.fill("#actor-key", typed)
        await visitor.run("document.forms['actor-filter'].requestSubmit()")
        await visitor.wait("!found.innerText.includes('Looking')")
        labels = await visitor.shown("#found li button")
        assert len(set(labels)) == len(labels)
        return labels[0] if labels else await visitor.run("found.innerText.trim()")

    for label in await visitor.shown("#found li button"):
        assert await first_found(label) == await first_found(f" {label} ") == label
        if label != "Till:Till:77":  # its key is another actor's label
            assert await first_found(label.removeprefix("Till:")) == label
    for typed in ("Till:78", '"b', r'"\ud800"', "Till:" + "9" * 30, ":"):
        assert await first_found(typed) == "No saved actor has such a key."


async def test_a_search_finds_a_run_by_the_label_of_its_id_or_of_its_actor(visitor, node):
    for key, run_id in ((77, "a  b"), ("77", '"a  b"'), ("c", '"half'), ("d", "Till:c")):
        await node.launch(node.actor(Till, key).rest, id=run_id)
    await sign_in(visitor)
    await visitor.sees("#outcome", "Signed in")
    found = {
        '"a  b"': "Till:77",
        ' "a  b" ': "Till:77",
        r'"\"a  b\""': 'Till:"77"',
        '"half': "Till:c",
        "Till:77": "Till:77",
        'Till:"77"': 'Till:"77"',
        "Till:c": "Till:d",
    }
    for typed in (*found, '""', "Till:78", ":"):
        await visitor.run("location.hash = '#/runs'")
        await visitor.wait("runs.checkVisibility() && runs.children.length === 4")
        await visitor.fill("#run-id", typed)
        await visitor.run("document.forms['run-search'].requestSubmit()")
        if typed in found:
            await visitor.sees("#run-title", "Till.rest")
            assert (await visitor.texts("#run-facts dd"))[1] == found[typed]
        else:
            await visitor.sees("#runs-note", "no such run")


def is_in_view(selector):
    box = f"document.querySelector({selector!r}).getBoundingClientRect()"
    return f"({box}.top >= 0 && {box}.bottom <= innerHeight && {box}.left >= 0 && {box}.right <= innerWidth)"


@pytest.fixture
def resize(browser):
    yield browser.resize
    browser.resize(1200, 900)


@pytest.mark.parametrize(("method", "outcome"), [("deposit", "101"), ("steal", "no such method")])
async def test_a_calls_outcome_comes_into_view_and_its_button_keeps_the_focus(visitor, node, resize, method, outcome):
    resize(1280, 800)
    await node.actor(Till, "a").deposit(100)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", method, "1")
    await visitor.run("call.scrollIntoView({ block: 'end' })")
    await visitor.press("#call button")
    await visitor.sees("#result", outcome)
    assert await visitor.run(f"{is_in_view('#result')} && {is_in_view('#call button')}")
    assert await visitor.run("document.activeElement === call.querySelector('button')")


async def test_a_call_that_takes_long_keeps_the_focus_and_takes_no_second_call(visitor, node, outside):
    await node.actor(Till, "a").deposit(100)
    await sign_in(visitor)
    await find_actors(visitor)
    await prepare_call(visitor, "a", "audit")
    await visitor.press("#call button")
    await outside.is_audited.wait()
    await asyncio.sleep(0.7)  # no double click
    assert await visitor.run("document.activeElement === call.querySelector('button')")
    await visitor.fill("#call-method", "deposit")
    await visitor.fill("#call-arguments", "1")
    await visitor.press("#call-arguments")
    outside.is_open.set()
    await visitor.sees("#result", "in order")
    assert await node.actor(Till, "a").deposit(0) == 100


@pytest.mark.parametrize(("view", "focused"), [("#/", "outcome"), ("#/runs", "runs-title")])
async def test_signing_in_and_out_by_keyboard_keeps_the_focus_nearby(visitor, view, focused):
    await visitor.run(f"location.hash = {view!r}")
    await visitor.fill("#token", "wrong")
    await visitor.press("#sign-in button")
    await visitor.wait("outcome.classList.contains('refused')")
    assert await visitor.run("document.activeElement.textContent") == "Sign in"

    await asyncio.sleep(0.7)  # no double click
    await visitor.fill("#token", "operator")
    await visitor.press("#token")
    await visitor.sees("#sign-out", "Sign out")
    assert await visitor.run("document.activeElement.id") == focused
    await visitor.press("#sign-out")
    await visitor.wait("document.activeElement.id === 'token'")


async def test_the_header_fits_into_the_narrowest_window(visitor, resize):
    await sign_in(visitor)
    await visitor.sees("#sign-out", "Sign out")
    resize(320, 600)
    await visitor.run("scrollTo(0, 0)")
    assert await visitor.run("document.documentElement.scrollWidth") == 320
    assert await visitor.run(f"{is_in_view('#sign-out')} && {is_in_view('.brand')}")
