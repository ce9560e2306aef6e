"""Remember the values that `known=` and accepted calls have shown, so that later requests can reuse them.

Values are filed under the key of their `Part`. A pool is the values of one key from one source: `known=`, or the
replies of one method. Pools keep the ids of shelves apart from the ids of books, though both have the key `id`.
Known values are never forgotten.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable
from typing import Any

from betterproto.casing import snake_case

from orbit_lite.rpc.method import Method
from orbit_lite.testing.check.calls import Call
from orbit_lite.testing.check.names import Name, Part, names_in, walk
from orbit_lite.testing.check.schema import values_of

_RECENT = 10  # values or pools that count as recent; older ones more often name what is deleted

Pool = list[Any]


class Memory:
    """The values that one check has seen.

    Attributes:
        known_messages: copies of the messages of `known=`, since a service may change the originals.
    """

    def __init__(self, known: list[Any]) -> None:
        self.known_messages = [type(message).FromString(message.SerializeToString()) for message in known]
        #: The texts and ids in the known messages, whatever their field.
        self._known_values: set[object] = set()
        self._known_pools: dict[object, Pool] = {}
        #: The ids of known messages, by the foreign key that refers to their class, such as `card_id`.
        self._known_ids: dict[str, list[Any]] = {}
        self._issued_pools: defaultdict[object, dict[Method, Pool]] = defaultdict(dict)
        #: The pool of each name that a method has accepted, by method and key.
        self._accepted_pools: defaultdict[tuple[Method, object], list[Pool]] = defaultdict(list)
        #: Every value in accepted calls, by key, oldest first.
        self._seen: defaultdict[object, list[Any]] = defaultdict(list)
        #: The identity of each name that a call has introduced.
        self._introduced: set[object] = set()
        for message in self.known_messages:
            for part in walk(message):
                self._add_known(part)
                self._add_known_id(part.value)

    def known_among(self, names: Iterable[Name]) -> set[Name]:
        """Return the names whose values `known=` has given."""
        return {name for name in names if name.value in self._known_values}

    def known_pool(self, key: object) -> Pool:
        """Return the values that `known=` has given for a key."""
        return self._known_pools.get(key, [])

    def known_ids(self, field_name: str) -> list[Any]:
        """Return the ids of the known `Card`s for a field such as `card_id`, `card_ids` or `backup_card_id`.

        The longest class name wins, so `gift_card_id` means a `GiftCard` if any is known.
        """
        ending = field_name.removesuffix("s")
        while ending and ending not in self._known_ids:
            ending = ending.partition("_")[2]
        return self._known_ids.get(ending, [])

    def accepts_issued_ids(self, method: Method) -> bool:
        """Return whether a method has accepted an id from a reply."""
        return any(pool is not self.known_pool("id") for pool in self._accepted_pools[method, "id"])

    def weighted_pools(self, method: Method, key: object) -> list[Pool]:
        """Return each pool of a key once, and once more for each of its names that a method has recently accepted.

        So a random choice learns that `name` is a shelf's for one method, and a book's for another.
        """
        return self._pools(key) + self._accepted_pools[method, key][-_RECENT:]

    def recent(self, key: object) -> list[Any]:
        """Return the latest values of a key in accepted calls."""
        return self._seen[key][-_RECENT:]

    def commonest(self, word: str, count: int) -> list[Any]:
        """Return the most frequent values of a word in accepted calls."""
        return [value for value, _ in Counter(self._seen[word]).most_common(count)]

    def learn(self, call: Call) -> None:
        """Keep the values of an accepted call, and fill in its `introduced` and `issued`."""
        for part in walk([call.requests, call.replies]):
            self._seen[part.key].append(part.value)
        for name in call.sent:
            if self._introduce(name, call, is_issued=False):
                call.introduced.add(name)
        for name, path in names_in(call.replies).items():
            if name not in call.sent and self._introduce(name, call, is_issued=True):
                call.introduced.add(name)
                call.issued[name] = path
                self._issued_pools[name.word].setdefault(call.method, []).append(name.value)
        for word, value in sorted(call.sent, key=repr):  # the order of a set differs between processes
            self._accepted_pools[call.method, word] += [pool for pool in self._pools(word) if value in pool]

    def _add_known(self, part: Part) -> None:
        values = [part.value]
        if part.key == "name" and type(part.value) is str:
            values += _ancestors(part.value)
        self._known_pools.setdefault(part.key, []).extend(values)
        if part.key == "id" or type(part.value) in (str, bytes):
            self._known_values.update(values)

    def _add_known_id(self, row: Any) -> None:
        """Keep the id of a row, if it has any. The id of a `Card` is its field `id`, or else `card_id`."""
        foreign_key = f"{snake_case(type(row).__name__)}_id"
        values = values_of(row)
        row_id = values.get("id") or values.get(foreign_key)
        if row_id:
            self._known_ids.setdefault(foreign_key, []).append(row_id)

    def _pools(self, key: object) -> list[Pool]:
        pools = [self.known_pool(key), *self._issued_pools[key].values()]
        return [pool for pool in pools if pool]

    def _introduce(self, name: Name, call: Call, *, is_issued: bool) -> bool:
        """Note that a call has shown a name, and return whether the name is new."""
        if self._is_from_fixture(name, call, is_issued=is_issued):
            return False
        # An integer may be guessed before it is issued, and each table may issue it again.
        identity = (name, call.method, is_issued) if isinstance(name.value, int) else name
        is_new = identity not in self._introduced
        self._introduced.add(identity)
        return is_new

    def _is_from_fixture(self, name: Name, call: Call, *, is_issued: bool) -> bool:
        """Return whether a name of a call stands for something that the service had before the check."""
        if name.value not in self._known_values:
            return False
        if is_issued and isinstance(name.value, int):
            return False  # another table may have reached the id of a known row
        # A known request may be the Create that stores its names.
        return not any(request is message for request in call.requests for message in self.known_messages)


def _ancestors(resource_name: str) -> list[str]:
    """Return the names that a resource's name implies, nearest first: `shelves/1` for `shelves/1/books/2`."""
    ancestors = []
    while resource_name.count("/") > 2:
        resource_name = resource_name.rsplit("/", 2)[0]
        ancestors.append(resource_name)
    return ancestors
