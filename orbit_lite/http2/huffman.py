"""Decode the Huffman code of HPACK (RFC 7541 §5.2 and Appendix B), one byte at a time.

The decoder is a state machine. Its state stands for the bits that it has read of an incomplete symbol; 0 is none.
The hpack library has the machine's steps for four bits of input. We join two such steps to a step for a byte.
"""

from __future__ import annotations

from sys import intern
from typing import TypeAlias

from hpack.huffman_table import HUFFMAN_COMPLETE, HUFFMAN_EMIT_SYMBOL, HUFFMAN_FAIL, HUFFMAN_TABLE

#: The steps from one state. For each byte of input, they have the next state, and the text that the byte completes.
_Steps: TypeAlias = tuple[list[int], list[str]]

#: The state after an invalid code. No byte leads out of it.
_FAILED = 256
#: The steps from each state, or None until that state occurs. All together take 1.3 MB, and 50 ms to build.
_STEPS: list[_Steps | None] = [None] * _FAILED
_STEPS.append(([_FAILED] * 256, [""] * 256))
#: The states in which a string may end: at most seven bits are left over, and each of them is 1.
_ENDS = frozenset({state for state, flags, _ in HUFFMAN_TABLE if flags & HUFFMAN_COMPLETE})


def decode_huffman(data: bytes) -> str | None:
    """Return the text of a Huffman-coded string as latin-1, or None if the code or its padding is invalid."""
    state = 0
    parts = []
    for byte in data:
        states, texts = _STEPS[state] or _build_steps(state)
        parts.append(texts[byte])
        state = states[byte]
    return "".join(parts) if state in _ENDS else None


def _build_steps(state: int) -> _Steps:
    """Build and store the steps from `state`."""
    states = []
    texts = []
    for middle, high_text in _half_steps(state):
        for end, low_text in _half_steps(middle):
            states.append(end)
            texts.append(intern(high_text + low_text))
    steps = _STEPS[state] = states, texts
    return steps


def _half_steps(state: int) -> list[tuple[int, str]]:
    """Return the next state and the completed text for each value of four bits."""
    if state == _FAILED:
        return [(_FAILED, "")] * 16
    return [
        (_FAILED if flags & HUFFMAN_FAIL else next_state, chr(symbol) if flags & HUFFMAN_EMIT_SYMBOL else "")
        for next_state, flags, symbol in HUFFMAN_TABLE[16 * state : 16 * state + 16]
    ]
