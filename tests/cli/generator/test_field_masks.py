"""A FieldMask is checked and applied as google.protobuf checks and applies it."""

import copy

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_lite import Server, Status
from orbit_lite.codec import EncodeError, decode, encode
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.well_known import FieldMask
from orbit_lite.errors import ConversionError, Executed, OrbitError
from tests.helpers.loopback import connected_to

pytestmark = [pytest.mark.pypy]

SCHEMA = """syntax = "proto3";
package books;
import "google/protobuf/duration.proto";
import "google/protobuf/field_mask.proto";
import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto";
import "google/protobuf/wrappers.proto";
import "1.proto";
enum Kind { KIND_UNSPECIFIED = 0; KIND_NOVEL = 1; }
message Author { string name = 1; int32 age = 2; }
message Book {
  string title = 1;
  optional int32 pages = 2;
  Kind kind = 3;
  repeated string tags = 4;
  repeated Author editors = 5;
  map<string, Author> by_role = 6;
  Author author = 7;
  Book sequel = 8;
  oneof owner { string shop = 9; Author reader = 10; google.protobuf.Int32Value shelf = 11; }
  google.protobuf.Timestamp printed_at = 12;
  google.protobuf.Duration loan = 13;
  google.protobuf.BoolValue is_new = 14;
  google.protobuf.Struct extra = 15;
  bytes coverImage = 16;
  double from = 17;
  Old old = 18;
}
message Update { Book book = 1; google.protobuf.FieldMask mask = 2; }
service Books { rpc Change(Update) returns (Book); }
"""
OLD = """syntax = "proto2";
package books;
message Old { optional int32 year = 1 [default = 1900]; optional group Part = 2 { optional string name = 3; } }
"""


@pytest.fixture(scope="module")
def made(make, nullable):
    return make(SCHEMA, OLD, nullable=nullable)


@pytest.fixture(scope="module")
def books(made):
    return made.module("books")


@pytest.fixture(scope="module", params=["generated", "of a pool"])
def cls(request, made, books):
    if request.param == "generated":
        return books.Book
    pool = DescriptorPool()
    pool.add_set((made.folder / "descriptors.binpb").read_bytes())
    return pool.message("books.Book")


def paths_in(descriptor, depth):
    """Yield a path to each field, down to `depth` levels. Paths through lists and maps are wrong ones."""
    for field in descriptor.fields:
        yield field.name
        if field.message_type and depth > 1:
            yield from (f"{field.name}.{path}" for path in paths_in(field.message_type, depth - 1))


def their_mask(paths):
    from google.protobuf.field_mask_pb2 import FieldMask

    return FieldMask(paths=paths)


def is_valid(path, descriptor):
    # google.protobuf applies a path into a group, although its check refuses it.
    return path == "old.part.name" or their_mask([path]).IsValidForDescriptor(descriptor)


def test_check_accepts_the_paths_that_google_protobuf_accepts(made, cls):
    descriptor = made.theirs("books.Book").DESCRIPTOR
    odd = ["", "*", ".", "title.", ".title", "title.x", "owner", "printedAt", "cover_image", "from_", "by_role.a"]
    for path in [*paths_in(descriptor, 3), *odd]:
        if is_valid(path, descriptor):
            FieldMask([path]).check(cls)
        else:
            with pytest.raises(ConversionError, match="the field mask has"):
                FieldMask(["title", "author", path]).check(cls)


def test_apply_gives_what_google_protobuf_gives(made, cls):
    theirs = made.theirs("books.Book")
    paths = [path for path in paths_in(theirs.DESCRIPTOR, 3) if is_valid(path, theirs.DESCRIPTOR)]
    short = [path for path in paths if "." not in path]

    @given(
        paths=st.lists(st.sampled_from(paths) | st.sampled_from(short), max_size=12),
        seeds=st.tuples(st.integers(), st.integers()),
        options=st.fixed_dictionaries(
            {"replace_message_field": st.booleans(), "replace_repeated_field": st.booleans()}
        ),
    )
    def compare(paths, seeds, options):
        source, expected = (made.filled("books.Book", seed) for seed in seeds)
        given, changed = (decode(cls, one.SerializeToString()) for one in (source, expected))
        their_mask(paths).MergeMessage(source, expected, **options)
        FieldMask(paths).apply(given, changed, **options)
        assert theirs.FromString(encode(given)) == source
        assert theirs.FromString(encode(changed)) == theirs.FromString(
            encode(decode(cls, expected.SerializeToString()))
        )
        assert changed == decode(cls, expected.SerializeToString())

    compare()


def test_a_cleared_field_reads_as_an_unset_one(books, nullable):
    book = books.Book(title="a", pages=1, kind=books.Kind.NOVEL, tags=["b"], author=books.Author(), shop="c")
    mask = FieldMask(["title", "pages", "kind", "tags", "author", "shop"])
    mask.apply(books.Book(), book, replace_message_field=True, replace_repeated_field=True)
    assert (book.title, book.pages, book.kind.name, book.tags) == ("", None, "UNSPECIFIED", [])
    assert book.author == (None if nullable else books.Author())
    assert (encode(book), getattr(book, "shop", None)) == (b"", None)


def test_the_destination_shares_nothing_with_the_source_and_other_messages_stay(books):
    shared = books.Author(name="Ada")
    source = books.Book(author=books.Author(age=3), editors=[books.Author()], by_role={"a": books.Author()})
    source.sequel = books.Book(tags=["a"])
    before = encode(source)
    book = books.Book(author=shared)
    FieldMask(["author.age", "editors", "by_role", "sequel"]).apply(source, book)
    book.editors[0].name = book.by_role["a"].name = "changed"
    book.sequel.tags.append("b")
    assert (encode(source), shared, book.author) == (before, books.Author("Ada"), books.Author("Ada", 3))


def test_an_error_changes_nothing(books):
    book = books.Book(title="old", author=books.Author(name="old"))
    before = copy.deepcopy(book)
    source = books.Book(title="new", author=books.Author(name="new"), sequel=books.Book(pages=2**40))
    with pytest.raises(ConversionError, match=r'"author\.nme", but books\.Author has no field "nme"'):
        FieldMask(["title", "author.name", "author.nme"]).apply(source, book)
    with pytest.raises(EncodeError):
        FieldMask(["title", "author.name", "sequel"]).apply(source, book)
    with pytest.raises(TypeError, match="must be Book"):
        FieldMask(["title"]).apply(books.Author(), book)
    assert book == before


def test_a_path_may_be_deeper_than_the_stack(books):
    book = books.Book()
    FieldMask(["sequel." * 5_000 + "title"]).apply(books.Book(sequel=books.Book()), book)
    assert encode(book) == b""


async def test_the_caller_of_a_handler_gets_invalid_argument_for_a_wrong_path(books):
    class Books(books.BooksBase):
        async def change(self, update):
            book = books.Book(title="old")
            update.mask.apply(update.book, book)
            return book

    async with connected_to(Server([Books()])) as channel:
        change = books.BooksStub(channel).change
        assert (await change(books.Update(books.Book(title="new"), FieldMask(["title"])))).title == "new"
        with pytest.raises(OrbitError, match="titel") as raised:
            await change(books.Update(books.Book(), FieldMask(["titel"])))
    assert (raised.value.code, raised.value.executed) == (Status.INVALID_ARGUMENT, Executed.YES)
