"""The metadata class of `grpc.aio`."""

from __future__ import annotations

from collections.abc import Collection, ItemsView, Iterator, KeysView, ValuesView
from typing import Any


class Metadata(Collection[Any]):
    """A call's metadata, in which a key may have several values. Iteration yields pairs; `[]` uses the first value."""

    def __init__(self, *args: tuple[str, Any]) -> None:
        self._values: dict[str, list[Any]] = {}
        for key, value in args:
            self.add(key, value)

    @classmethod
    def from_tuple(cls, raw_metadata: Any) -> Metadata:
        return cls(*raw_metadata or ())

    def add(self, key: str, value: Any) -> None:
        self._values.setdefault(key, []).append(value)

    def get(self, key: str, default: Any = None) -> Any:
        return next(iter(self.get_all(key)), default)

    def get_all(self, key: str) -> list[Any]:
        return self._values.get(key, [])

    def set_all(self, key: str, values: list[Any]) -> None:
        self._values[key] = values

    def delete_all(self, key: str) -> None:
        del self._values[key]

    def keys(self) -> KeysView[str]:
        return self._values.keys()

    def values(self) -> ValuesView[list[Any]]:
        return self._values.values()

    def items(self) -> ItemsView[str, list[Any]]:
        return self._values.items()

    def __getitem__(self, key: str) -> Any:
        if not self.get_all(key):
            raise KeyError(key)
        return self._values[key][0]

    def __setitem__(self, key: str, value: Any) -> None:
        self._values[key] = [value, *self.get_all(key)[1:]]

    def __delitem__(self, key: str) -> None:
        self._values[key] = self._values[key][1:]
        if not self._values[key]:
            del self._values[key]

    def __contains__(self, key: object) -> bool:
        return key in self._values

    def __iter__(self) -> Iterator[tuple[str, Any]]:
        return ((key, value) for key, values in self._values.items() for value in values)

    def __len__(self) -> int:
        return sum(map(len, self._values.values()))

    def __eq__(self, other: object) -> bool:
        return self._values == other._values if isinstance(other, Metadata) else tuple(self) == other

    __hash__: Any = None

    def __add__(self, other: Any) -> Metadata:
        return Metadata(*self, *other)

    def __repr__(self) -> str:
        return f"Metadata({tuple(self)!r})"
