"""The text of the state row, whose checksum every release must arrive at."""

from __future__ import annotations

import json

from orbit_lite.model import NodeId
from orbit_lite.raft import HardState
from orbit_lite.storage.rows import Held, State, StateText, load_state
from tests.storage.contract import meta_of

KEYS = (
    "number store_id term vote commit base base_checksum last last_checksum snapshot incoming next_number lives peers"
)


def test_each_change_of_the_state_reaches_its_text_which_is_compact_json() -> None:
    text, state, node = StateText(), State(1, bytes(16)), NodeId('nö"de%d')
    held = Held(meta_of(9, 1, b"abc"), 1, 3)
    changes = [
        ("hard_state", HardState(2**64 - 1, node, 7)),
        ("hard_state", HardState(3)),
        *((name, 5) for name in ("number", "base", "last", "next_number", "lives")),
        *((name, b"\xff" * 8) for name in ("base_checksum", "last_checksum")),
        *((name, held) for name in ("snapshot", "incoming")),
        ("peers", {node: "ab"}),
    ]
    for name, value in changes:
        state = state._replace(**{name: value})
        body = text.dump(state)
        assert load_state(body) == state
        assert body == json.dumps(json.loads(body), separators=(",", ":")).encode()
        assert " ".join(json.loads(body)) == KEYS
