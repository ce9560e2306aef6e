"""`check_services` gets behind a service's look-ups: known messages, variations and masks."""

import importlib
import linecache
import re
import runpy
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import betterproto
import pytest

from orbit_lite.rpc import AlreadyExists, NotFound
from orbit_lite.testing import check_services
from orbit_proto.grpc.health.v1 import HealthCheckRequest
from tests.testing.check.findings import TEXTS, error_of_pasted, finding_of, generate, service_with

HERE = Path(__file__).parent
FAULTS = set(re.findall(r'"(\w+)" in self.faults', (HERE / "library.py").read_text(encoding="utf-8")))


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("library")
    generate("library", folder)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        names = runpy.run_path(str(HERE / "library.py"), run_name="__main__")  # else 3.15 warns in tracebacks
    return SimpleNamespace(**vars(importlib.import_module("library_proto.library")) | names)


@pytest.fixture
def open_library(api):
    opened = []

    def open_library(*faults):
        opened.append(api.Library(*faults))
        return opened[-1]

    yield open_library
    for library in opened:
        library.db.close()


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("number", [*range(7001, 7007), 90577])
async def test_one_known_resource_leads_to_every_method_and_fault(open_library, number):
    library = open_library(*FAULTS)
    with pytest.raises(AssertionError) as raised:
        await check_services([library], known=[library.shelf], seed=number, timeout=60)
    assert "never answered OK" not in str(raised.value)
    found = set()
    for finding in str(raised.value).split("\n\n")[1:]:
        headline, code = finding.split("\n", 1)
        kind, file, line = re.match(r"(\w+) at (.+?):(\d+)", headline).groups()
        found.add(linecache.getline(file, int(line)).split()[-1])
        assert code.count("(channel)") <= 40
        try:
            repeats = kind in (await error_of_pasted(code, open_library(*FAULTS))).message
        except (IndexError, pytest.fail.Exception):  # a page is empty without the calls that were left out
            repeats = False
        assert repeats or (code.count("(channel)") == 40 and "# Left out" in code), finding
    assert found == FAULTS
    assert len(found) == 8


@pytest.mark.slow
async def test_the_correct_library_passes_without_a_warning(open_library):
    library = open_library()
    await check_services([library], known=[library.shelf], timeout=60)


@pytest.mark.slow
@pytest.mark.parametrize("surname", ["Austen", "\0"], ids=["stored", "stored before a crash"])
async def test_the_program_for_a_second_page_fills_the_list(api, open_library, monkeypatch, surname):
    monkeypatch.setattr("orbit_lite.testing.check.exploring._SHRINKING_CALLS", 0)
    library = open_library("SecondPage", "NullInAuthor")
    book = api.Book(title="Emma", author=api.Author(surname=surname))
    known = [api.CreateBookRequest(parent=library.shelf.name, book_id=key, book=book) for key in ("emma", "emma2")]
    known.append(api.ListRequest(parent=library.shelf.name, page_size=1))
    skip = [path for path in library.__mapping__() if not path.endswith(("/CreateBook", "/ListBooks"))]
    with pytest.raises(AssertionError) as raised:
        await check_services([library], known=known, skip=skip, examples=10, timeout=60)
    code = re.search(r"\nValueError .*invalid literal.*((\n    .*)+)", str(raised.value))[1]
    assert "ValueError" in (await error_of_pasted(code, open_library(*library.faults))).message


@dataclass(eq=False, repr=False)
class Loan(betterproto.Message):
    start: datetime = betterproto.message_field(1)  # noqa: RUF009
    period: timedelta = betterproto.message_field(2)  # noqa: RUF009


async def test_a_program_repeats_times_exactly():
    loan = Loan(datetime(2021, 3, 4, 5, 6, 7, 8, tzinfo=UTC), timedelta(days=1, seconds=2, microseconds=3))
    service = service_with(lambda request: 1 / (request != loan), Loan)
    _, code = await finding_of([service], known=[loan], examples=0, timeout=60)
    assert "ZeroDivisionError" in (await error_of_pasted(code, service)).message


async def test_the_warning_suggests_known(open_library):
    with pytest.warns(UserWarning, match="(?s)GetShelf never answered OK.*known="):
        await check_services([open_library()], examples=0, timeout=60)


@pytest.mark.parametrize("known", [["shelves/1"], "shelves/1", [{"id": 1}], [None], [HealthCheckRequest], [[]]])
async def test_known_takes_only_messages(known):
    requests = []
    with pytest.raises(TypeError, match="known takes a list of messages"):
        await check_services([service_with(requests.append)], known=known)
    assert not requests


async def test_known_requests_are_sent_as_they_were_given():
    known = [HealthCheckRequest(service=str(number)) for number in range(9)]
    names = []

    def work(request):
        names.append(request.service)
        known[-1].service = "changed by the service"

    await check_services([service_with(work)], known=iter(known), examples=0, timeout=60)
    assert names == ["", *"012345678"]


@pytest.mark.pypy  # there, google.protobuf is pure Python
async def test_a_known_request_of_another_library_is_sent_and_shown():
    from google.protobuf.wrappers_pb2 import Int32Value

    service = service_with(lambda request: 1 / (request.value - 7), Int32Value)
    _, code = await finding_of([service], known=[Int32Value(value=7)], timeout=60)
    assert "ZeroDivisionError" in (await error_of_pasted(code, service)).message


@pytest.mark.slow
async def test_a_known_value_outlasts_many_refusals(api):
    titles = []

    def work(request):
        titles.append(request.book and request.book.title)
        raise NotFound("no such book")

    with pytest.warns(UserWarning, match="never answered OK"):
        await check_services([service_with(work, api.UpdateBookRequest)], known=[api.Book(title="Emma")], timeout=60)
    assert "Emma" in titles[-30:]


async def test_each_field_of_a_create_gets_each_harmful_value_behind_its_unique_id(api):
    stored = {}

    def create(request):
        if request.parent != "shelves/1":
            raise NotFound("no such shelf")
        if request.book_id in stored:
            raise AlreadyExists("the id is taken")
        stored[request.book_id] = request.book

    book = api.Book(title="Emma", pages=474, author=api.Author(surname="Austen", born=1775))
    request = api.CreateBookRequest(parent="shelves/1", book_id="emma", book=book)
    await check_services([service_with(create, type(request))], known=[request], examples=20, timeout=60)
    books = list(filter(None, stored.values()))
    assert None in stored.values()
    assert {other.title for other in books if other.author == book.author} >= TEXTS
    assert {other.author.surname for other in books if other.author and other.title == "Emma"} >= TEXTS
    assert {other.pages for other in books if other.title == "Emma"} >= {0, -1, 2**31 - 1}
    assert "'" in {key for other in books for key in other.labels}


@pytest.mark.parametrize("examples", [1, 5])
async def test_variations_are_bounded_by_six_times_the_examples(api, examples):
    requests = []
    await check_services([service_with(requests.append, api.UpdateBookRequest)], examples=examples, timeout=60)
    assert len(requests) == 2 + examples + 6 * examples


@pytest.mark.slow
async def test_most_drawn_masks_name_real_fields(api):
    paths = []

    def work(request):
        paths.extend(request.update_mask.paths if request.update_mask else ())
        raise NotFound("no such book")

    with pytest.warns(UserWarning, match="never answered OK"):
        await check_services([service_with(work, api.UpdateBookRequest)], timeout=60)
    fields = {"name", "title", "pages", "author", "labels", "book", "update_mask"}
    assert fields <= set(paths)
    assert sum(path.partition(".")[0] in fields for path in paths) > 0.7 * len(paths)


async def test_a_long_program_is_cut_and_says_so():
    places = list(range(60))
    _, code = await finding_of([service_with(lambda _: places.pop())], examples=40, timeout=60)
    assert code.count("channel.request") == 40
    assert "# Left out: 21 earlier calls" in code
