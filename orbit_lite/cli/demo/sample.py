"""The transfers that run if the user gives no file: the same on every run and Python.

Most rows are ordinary, and some transfer more than the account holds. The rest are invalid, one for each kind of error.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

ROWS = 6_000  # without the header and the bad rows
_SEED = 9113

_FIRST = (
    *("Ada", "Benoît", "Çağla", "Dvořák", "Елена", "Fátima", "Γιάννης", "हरीश", "İpek", "Jūratė", "김민준", "Łukasz"),
    *("مريم", "Nguyễn", "Ólafur", "Păcală", "דוד", "Renée", "Søren", "தமிழ்", "Ürün", "Вікторія", "王芳", "さくら"),
)
_LAST = (
    *("Arden", "Берёза", "Castaño", "D'Arc", "Ekström", "富士", "Güneş", "Hügli", "Иванова", "Jørgensen", "Κόκκινος"),
    *(
        "Łoś",
        "Müller",
        "Nuñez",
        "O'Neill",
        "Průša",
        "Quỳnh",
        "Rößler",
        "Şahin",
        "Tőkés",
        "Ünal",
        "Вовк",
        "Wójcik",
        "Žák",
    ),
)
_NOTES = (
    "",
    "rent",
    "coffee ☕ and cake 🍰",
    "Miete für März, danke schön!",
    "שכר דירה לחודש מרץ",
    "إيجار شهر مارس",
    "房租,三月",
    "家賃 3月分",
    'the "good" one',
    "two lines:\nthe second",
    "e\u0301t\u0065\u0301: accents as combining characters",
    "👩‍👩‍👧‍👦 family, 🏳️‍🌈 flag, 👍🏽 thumb",
    "नमस्ते, किराया",
    "ค่าเช่า",
    "mixed שלום and hello, 1,000.00 inside",
    "zero\u200bwidth",
)

#: (index of the row before which it is inserted, the row): one for each kind of error.
_BAD_ROWS: tuple[tuple[int, bytes], ...] = (
    (266, "Ada Arden,Søren Arden,12.345,a tenth of a cent".encode()),
    (433, "Ada Arden,Søren Arden,10.00".encode()),
    (600, "Søren Arden,Søren Arden,5.00,to oneself".encode()),
    (766, b",Ada Arden,5.00,from nobody"),
    (933, b"Ada Arden,  ,5.00,to nobody"),
    (1100, "Ada Arden,Søren Arden,-20.00,give it back".encode()),
    (1266, "Ada Arden,Søren Arden,zwölf,in words".encode()),
    (1433, 'Ada Arden,Søren Arden,"1,000",with a thousands separator'.encode()),
    (1600, "Ada Arden,Søren Arden,0,nothing".encode()),
    (1733, "Ada Arden,Søren\x07Arden,5.00,a control character".encode()),
    (1800, 'Ada Arden,Søren Arden,5.00,"closed" too early'.encode()),
    (1866, "Ada Arden,Søren Arden,99999999999.00,more than there is in the world".encode()),
)


def make_sample() -> bytes:
    """Return the demo's sample transfers as the bytes of a CSV file."""
    dice = random.Random(_SEED)
    names = [f"{first} {last}" for last in _LAST for first in _FIRST]
    bad = dict(_BAD_ROWS)
    lines = [b"from,to,amount,note"]
    for number in range(ROWS):
        if number in bad:
            lines.append(bad[number])
        sender, receiver = _two(dice, names)
        amount = 1 + _below(dice, 18_000) if number % 3 else 100 * (1 + _below(dice, 400))
        note = _NOTES[_below(dice, len(_NOTES))]
        row = (sender, receiver, f"{amount // 100}.{amount % 100:02}", note)
        lines.append(",".join(map(_field, row)).encode())
    return b"\n".join(lines) + b"\n"


def _below(dice: random.Random, bound: int) -> int:
    return int(dice.random() * bound)  # only the results of random() are guaranteed to be the same in all versions


def _two(dice: random.Random, names: Sequence[str]) -> tuple[str, str]:
    first = _below(dice, len(names))
    second = (first + 1 + _below(dice, len(names) - 1)) % len(names)
    return names[first], names[second]


def _field(text: str) -> str:
    return '"' + text.replace('"', '""') + '"' if any(char in text for char in '",\n\r') else text
