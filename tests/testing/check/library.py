"""A strict service on SQLite, with eight faults behind its look-ups. The tests generate `library_proto` first."""

import dataclasses
import itertools
import re
import sqlite3
import struct

from library_proto.library import Book, Books, LibraryBase, Review, Reviews, Shelf

from orbit_lite.codec.well_known import Empty
from orbit_lite.rpc import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound

KINDS = {Empty: "branches", Shelf: "shelves", Book: "books", Review: "reviews"}


def require(condition, field):
    if not condition:
        raise InvalidArgument(f"{field} is invalid")


class Library(LibraryBase):
    """Has one branch with one `shelf`. It is correct, except for the named faults."""

    def __init__(self, *faults):
        self.faults = faults
        self.serials = itertools.count(1000)
        self.db = sqlite3.connect(":memory:", isolation_level=None)
        self.db.executescript("""
            PRAGMA foreign_keys = ON;
            CREATE TABLE resources (name PRIMARY KEY, kind, parent REFERENCES resources ON DELETE CASCADE, body);
            CREATE INDEX children ON resources (parent, name);
            CREATE TABLE deletions (reason CHECK (length(reason) <= 200));
            INSERT INTO resources VALUES ('branches/north', 'branches', NULL, x'');
        """)
        self.shelf = self.insert("branches/north", Shelf(display_name="Poetry"))

    def insert(self, parent, resource, key=None):
        kind = KINDS[type(resource)]
        resource.name = f"{parent}/{kind}/{key or next(self.serials)}"
        row = (resource.name, kind, parent, bytes(resource))
        if not self.db.execute("INSERT OR IGNORE INTO resources VALUES (?, ?, ?, ?)", row).rowcount:
            raise AlreadyExists(resource.name)
        return resource

    def find(self, cls, name):
        row = self.db.execute("SELECT body FROM resources WHERE name = ? AND kind = ?", (name, KINDS[cls])).fetchone()
        if row is None:
            raise NotFound("no such resource")
        return cls.FromString(row[0])

    def get(self, cls, request):
        resource = self.find(cls, request.name)
        fields = [field.name for field in dataclasses.fields(cls)]
        paths = request.read_mask.paths if request.read_mask else fields
        require(set(paths) <= set(fields), "read_mask")
        if "ReadMask" in self.faults and request.read_mask and "labels" in paths:
            resource.labels.sort()  # ReadMask
        return cls(**{path: getattr(resource, path) for path in paths})

    def page(self, cls, request):
        require(request.page_size >= 0, "page_size")
        require(request.order_by in ("", "name"), "order_by")
        require(not request.page_token or request.page_token.startswith(f"{request.parent}/"), "page_token")
        size = min(request.page_size or 3, 10)
        rows = self.db.execute(
            "SELECT name, body FROM resources WHERE parent = ? AND name > ? AND instr(name, ?) ORDER BY name LIMIT ?",
            (request.parent, request.page_token, request.query, size + 1),
        ).fetchall()
        return [cls.FromString(body) for _, body in rows[:size]], rows[size - 1][0] if len(rows) > size else ""

    def delete(self, cls, request):
        self.find(cls, request.name)
        if not request.force and self.db.execute("SELECT 1 FROM resources WHERE parent = ?", [request.name]).fetchall():
            raise FailedPrecondition("the resource has children")
        reason = request.reason if "LongReason" in self.faults and cls is Review else request.reason[:200]
        self.db.execute("INSERT INTO deletions VALUES (?)", [reason])  # LongReason
        self.db.execute("DELETE FROM resources WHERE name = ?", [request.name])
        return Empty()

    async def delete_branch(self, request):
        return self.delete(Empty, request)

    async def create_shelf(self, request):
        self.find(Empty, request.parent)
        require(request.shelf and request.shelf.display_name, "shelf")
        return self.insert(request.parent, request.shelf)

    async def get_shelf(self, request):
        return self.get(Shelf, request)

    async def delete_shelf(self, request):
        return self.delete(Shelf, request)

    async def create_book(self, request):
        self.find(Shelf, request.parent)
        require(re.fullmatch("[a-z][a-z0-9]{3,62}", request.book_id), "book_id")
        require(request.book and request.book.title and request.book.pages >= 0, "book")
        book = self.insert(request.parent, request.book, request.book_id)
        if "NullInAuthor" in self.faults and book.author:
            surname = book.author.surname.replace("'", "''")
            self.db.execute(f"SELECT '{surname}'")  # NullInAuthor
        return book

    async def get_book(self, request):
        return self.get(Book, request)

    async def list_books(self, request):
        self.find(Shelf, request.parent)
        books, token = self.page(Book, request)
        if "SecondPage" in self.faults and request.page_token:
            int(request.page_token)  # SecondPage
        return Books(books=books, next_page_token=token)

    async def update_book(self, request):
        require(request.book and request.update_mask, "book or update_mask")
        book = self.find(Book, request.book.name)
        for path in request.update_mask.paths:
            require(path in ("title", "pages", "author", "labels"), "update_mask")
            setattr(book, path, getattr(request.book, path))
            if "UnsetAuthor" in self.faults and path == "author":
                book.author.surname.strip()  # UnsetAuthor
            if "ManyPages" in self.faults and path == "pages":
                struct.pack("i", book.pages + 1)  # ManyPages
        require(book.title and book.pages >= 0, "book")
        self.db.execute("UPDATE resources SET body = ? WHERE name = ?", (bytes(book), book.name))
        return book

    async def copy_book(self, request):
        self.find(Shelf, request.destination_shelf)
        return self.insert(request.destination_shelf, self.find(Book, request.name))

    async def delete_book(self, request):
        return self.delete(Book, request)

    async def create_review(self, request):
        self.find(Book, request.parent)
        require(request.review and 1 <= request.review.stars <= 5, "stars")
        if "BlankReview" in self.faults and request.review.text:
            request.review.text.split().pop()  # BlankReview
        return self.insert(request.parent, request.review)

    async def list_reviews(self, request):
        self.find(Book, request.parent)
        reviews, token = self.page(Review, request)
        if "Apostrophe" in self.faults and request.query.isprintable():
            self.db.execute(f"SELECT '{request.query}'")  # Apostrophe
        return Reviews(reviews=reviews, next_page_token=token)

    async def delete_review(self, request):
        return self.delete(Review, request)
