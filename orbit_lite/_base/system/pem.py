"""Encrypts a private key so that OpenSSL reads it: AES-256-CBC (FIPS 197) with the headers of RFC 1421.

This form takes any kind of key without parsing it. Its weak derivation of the AES key is harmless only because the
password is random, and used once. The cipher is not constant in time, so use it for nothing else.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
from typing import Final

_KEY: Final = re.compile(rb"-----BEGIN ((?:RSA |EC |DSA )?PRIVATE KEY)-----([^-]*)-----END \1-----")
_BLOCK_BYTES: Final = 16
_KEY_BYTES: Final = 32
_ROUNDS: Final = 14
_LINE_LENGTH: Final = 64


def encrypt_key(pem: bytes, password: bytes, vector: bytes) -> bytes:
    """Encrypt the first unencrypted private key in a PEM text, and return it as PEM. Return b"" if there is none.

    Args:
        pem: may have other blocks, too.
        password: random, and never used before.
        vector: 16 random bytes, the initialisation vector. The first 8 are also the salt.
    """
    block = _KEY.search(pem)
    if block is None:
        return b""
    label, body = block.groups()
    try:
        plain = base64.b64decode(body)
    except binascii.Error:
        return b""
    text = base64.b64encode(encrypt_cbc(_derive(password, vector[:8]), vector, plain))
    lines = [
        b"-----BEGIN %b-----" % label,
        b"Proc-Type: 4,ENCRYPTED",
        b"DEK-Info: AES-256-CBC," + vector.hex().upper().encode(),
        b"",
        *(text[start : start + _LINE_LENGTH] for start in range(0, len(text), _LINE_LENGTH)),
        b"-----END %b-----\n" % label,
    ]
    return b"\n".join(lines)


def _derive(password: bytes, salt: bytes) -> bytes:
    """Derive an AES key from a password and a salt, as OpenSSL's EVP_BytesToKey does with one round of MD5."""
    first = hashlib.md5(password + salt, usedforsecurity=False).digest()
    return first + hashlib.md5(first + password + salt, usedforsecurity=False).digest()


def encrypt_cbc(key: bytes, vector: bytes, plain: bytes) -> bytes:
    """Pad `plain` as in PKCS #7, encrypt it with AES-256 in CBC mode, and return the ciphertext.

    `key` has 32 bytes, and `vector` is the initialisation vector.
    """
    missing = _BLOCK_BYTES - len(plain) % _BLOCK_BYTES
    padded = plain + bytes([missing]) * missing
    round_keys = _expand(key)
    blocks = [vector]
    for start in range(0, len(padded), _BLOCK_BYTES):
        blocks.append(_encrypt_block(round_keys, _xor(blocks[-1], padded[start : start + _BLOCK_BYTES])))
    return b"".join(blocks[1:])


def _xor(left: bytes, right: bytes) -> bytes:
    return (int.from_bytes(left) ^ int.from_bytes(right)).to_bytes(len(left))


def _double(byte: int) -> int:
    """Multiply a byte by 2 (the polynomial x) in AES's finite field GF(2^8) (FIPS 197 §4.2)."""
    return (byte << 1) ^ (0x11B * (byte >> 7))


def _make_substitutions() -> bytes:
    """Return AES's S-box, the table that substitutes bytes (FIPS 197 §5.1.1).

    Each entry is an affine transformation of the byte's multiplicative inverse in GF(2^8).
    """
    powers = [1]  # of x + 1, which generates the field
    while len(powers) < 255:
        powers.append(powers[-1] ^ _double(powers[-1]))
    inverses = {power: powers[-exponent] for exponent, power in enumerate(powers)}
    table = bytearray()
    for byte in range(256):
        inverse = inverses.get(byte, 0)
        shifted = inverse ^ inverse << 1 ^ inverse << 2 ^ inverse << 3 ^ inverse << 4
        table.append((shifted ^ shifted >> 8 ^ 0x63) & 0xFF)
    return bytes(table)


_SUBSTITUTIONS: Final = _make_substitutions()


def _expand(key: bytes) -> list[bytes]:
    """Expand an AES key into one key for each round of the cipher (FIPS 197 §5.2)."""
    expanded = key
    constant = 1
    while len(expanded) < _BLOCK_BYTES * (_ROUNDS + 1):
        word = expanded[-4:]
        if len(expanded) % _KEY_BYTES == 0:
            word = _xor((word[1:] + word[:1]).translate(_SUBSTITUTIONS), bytes([constant, 0, 0, 0]))
            constant = _double(constant)
        elif len(expanded) % _KEY_BYTES == _BLOCK_BYTES:
            word = word.translate(_SUBSTITUTIONS)
        expanded += _xor(word, expanded[-_KEY_BYTES:][:4])
    return [expanded[start : start + _BLOCK_BYTES] for start in range(0, len(expanded), _BLOCK_BYTES)]


def _encrypt_block(round_keys: list[bytes], block: bytes) -> bytes:
    """Encrypt one block with AES (FIPS 197 §5.1). The block holds the state column by column."""
    state = _xor(block, round_keys[0])
    for number in range(1, _ROUNDS + 1):
        state = bytes(_SUBSTITUTIONS[state[5 * index % _BLOCK_BYTES]] for index in range(_BLOCK_BYTES))  # shifts rows
        if number < _ROUNDS:
            state = b"".join(_mix(state[start : start + 4]) for start in range(0, _BLOCK_BYTES, 4))
        state = _xor(state, round_keys[number])
    return state


def _mix(column: bytes) -> bytes:
    """Apply AES's MixColumns to one column (FIPS 197 §5.1.3)."""
    total = column[0] ^ column[1] ^ column[2] ^ column[3]
    return bytes(column[row] ^ total ^ _double(column[row] ^ column[(row + 1) % 4]) for row in range(4))
