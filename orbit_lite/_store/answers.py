"""The stored answer of a call: the JSON text of its result, or a `Failure`."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Final, NamedTuple

#: Begins the ids under which nodes keep facts about answers, which expire with them. No client may send such an id.
NOTE: Final = "@@"
#: Says that an operator has replaced the actor by an earlier copy; as the id of a transaction, some actor.
RESTORED: Final = f"{NOTE}restored"
#: Followed by the id of a transaction: the actors that it had, as a JSON array. It is an answer of the actor NOTE.
ACTORS_OF: Final = f"{NOTE}actors "
#: Followed by the id of a call without a key: its method, and the stamp of its answer.
METHOD_OF: Final = f"{NOTE}method "
#: Why the answers and outcomes from before that confirm nothing.
UNDONE: Final = "it ran before an operator's restore, which may have undone it: check, and repeat it under a new id"
#: Begins the text of a failure, and no JSON text.
_MARK: Final = "!"
#: Begins the first line of a violation, and no `InvocationFailed.raised`.
_UNIQUE: Final = "unique "
#: In the message of a UniqueViolation, the words before its holder, and the holder's type.
_HOLDER: Final = re.compile(r" would have the same \S{1,500} as (?=([^:]{0,500}))")


class Failure(NamedTuple):
    """The answer of a call that has failed.

    raised: as in InvocationFailed, on one line. violation: a UniqueViolation's index, actor and holder.
    """

    message: str
    raised: str = ""
    violation: tuple[str, ...] = ()

    def to_answer(self) -> str:
        """Return the text that is stored."""
        kind = _UNIQUE + json.dumps(self.violation) if self.violation else self.raised
        return f"{_MARK}{kind}\n{self.message}"


def failure_in(answer: str) -> Failure | None:
    """Return the failure that a stored answer stands for; None: it is a result."""
    if not answer.startswith(_MARK):
        return None
    kind, _, message = answer[len(_MARK) :].partition("\n")
    if kind.startswith(_UNIQUE):
        return Failure(message, violation=tuple(json.loads(kind[len(_UNIQUE) :])))
    return Failure(message, kind)


def without_holder(text: str, may_query: Callable[[str], bool] = lambda _: False) -> str:
    """Cut a text where it quotes the holder of a unique value, unless its reader may query that type."""
    cut = next((match.end() for match in _HOLDER.finditer(text) if not may_query(match[1])), None)
    return text if cut is None else f"{text[:cut]}another actor"
