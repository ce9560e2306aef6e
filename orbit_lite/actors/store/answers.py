"""The answers that the store keeps, so that a retried call does not run twice: a result's JSON text, or a `Failure`."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from typing import Final, NamedTuple

#: Begins the ids under which nodes keep facts about answers, which expire with them. No client may send such an id.
NOTE: Final = "@@"
#: The id of the note that an operator has replaced the actor by an earlier copy. As the id of a transaction, it says
#: that some actor was replaced.
RESTORED: Final = f"{NOTE}restored"
#: The same note, which is kept as long as a lasting result.
RESTORED_LASTING: Final = f"{RESTORED} lately"
#: A suffix for the result of a transaction whose id a user has chosen. Such a result is *lasting*: it is kept for a
#: day; see `retention`.
LASTING: Final = "\r"
#: Prefix of a transaction's id, under which its actors are kept as a JSON array. This is an answer of the actor NOTE.
ACTORS_OF: Final = f"{NOTE}actors "
#: Prefix of the id of a call without an idempotency key, under which its method and its answer's stamp are kept.
METHOD_OF: Final = f"{NOTE}method "
#: The message that explains why answers and outcomes from before a restore confirm nothing.
UNDONE: Final = "it ran before an operator's restore, which may have undone it: check, and repeat it under a new id"
#: The prefix of a stored failure. No JSON text begins with it.
_FAILURE_PREFIX: Final = "!"
#: The prefix of a stored UniqueViolation, after that of the failure. No `InvocationFailed.raised` begins with it.
_UNIQUE: Final = "unique "
#: Matches a UniqueViolation's message up to the actor that has the value, and captures that actor's type.
_HOLDER: Final = re.compile(r" would have the same \S{1,500} as (?=([^:]{0,500}))")


class Failure(NamedTuple):
    """The error of a failed actor call, as the store saves it in place of a result.

    Attributes:
        raised: The exception that the method raised, as in `InvocationFailed.raised`, on one line.
        violation: For a UniqueViolation, three names: the unique index, the actor whose value was refused, and the
            actor that already has that value.
    """

    message: str
    raised: str = ""
    violation: tuple[str, ...] = ()

    def to_answer(self) -> str:
        """Encode the failure as the text that the store keeps. `failure_in` decodes it."""
        kind = _UNIQUE + json.dumps(self.violation) if self.violation else self.raised
        return f"{_FAILURE_PREFIX}{kind}\n{self.message}"


def failure_in(answer: str) -> Failure | None:
    """Decode a stored answer as a `Failure`, or return None if the answer is a successful result."""
    if not answer.startswith(_FAILURE_PREFIX):
        return None
    kind, _, message = answer[len(_FAILURE_PREFIX) :].partition("\n")
    if kind.startswith(_UNIQUE):
        return Failure(message, violation=tuple(json.loads(kind[len(_UNIQUE) :])))
    return Failure(message, kind)


def without_holder(text: str, may_query: Callable[[str], bool] = lambda _: False) -> str:
    """Hide from an error message which actor already has a unique value.

    The actor's name, and all that follows it, becomes "another actor".

    Args:
        may_query: Returns whether the message's reader may query an actor type. Names of such actors stay.
    """
    cut = next((match.end() for match in _HOLDER.finditer(text) if not may_query(match[1])), None)
    return text if cut is None else f"{text[:cut]}another actor"
