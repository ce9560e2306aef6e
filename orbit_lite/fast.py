"""The switch of the fast paths.

A fast path does in less time what a plain way beside it does for every case, and leaves to that whatever is unusual.
`python -X orbit-plain` turns all of them off: to compare both ways, as tests/rpc/test_fast_paths.py does, and to find
out whether one of them is to blame for a problem.

What each saves is counted in Python calls of a tiny unary call, both ends, which takes 85; plain it takes 764.

| fast path | plain way | saves |
|---|---|---|
| `http2.whole`: a request or response of two or three frames is read in one step | `http2.reading`, frame by frame | 54 |
| `http2.fields`: header blocks that came before are remembered with their table | HPACK, each time | 333 |
| `http2.connection`: small messages share a DATA frame | a frame for each | 8 a message |
| `rpc.client.unary`: one coroutine from request to reply | `ClientCall` | 28 |
| `rpc.link.connection`, `rpc.link.stream`, `rpc.client.call`, `rpc.server.call`: what need not wait is sent and taken without a coroutine | `open_stream`, `send_data`, `read` | 200; 47 a message |
| `rpc.link.wakeup`: a task goes on where its message was read | in the loop's next turn | 7, and that turn |
| `rpc.server.serving`, `rpc.server.routes`: handlers take their first step at once, without betterproto's wrapper | a task for each call | 21, and the task |
| `actors.at_once`, `actors.driver`: a method that waits for nothing runs before anything else is noted about its call; a call for an actor with a known home is passed on at once | a place among the calls in flight, a turn in the mailbox, a time limit | |
| `converters.actors`, `converters.commands`: texts that we wrote ourselves are taken apart by their places | protobuf, JSON | |

codec has no plain way beside its compiled functions: google.protobuf is what tests compare them with.
"""  # noqa: E501  # a table

from __future__ import annotations

import sys
from typing import Final

__all__ = ["FAST"]

FAST: Final[bool] = "orbit-plain" not in sys._xoptions
