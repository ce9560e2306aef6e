"""Building blocks of configuration classes: fields that declare their default, valid values and sources.

Each package has its settings in `*_config.py`: frozen dataclasses that inherit from `Config`. Every field has a kind,
which reads a value as it is written in a program, in a file, in a variable or on the command line, and rejects values
out of range. So `5.0`, `"5s"` and `ORBIT_…_TIMEOUT=5s` mean the same everywhere.
"""

from __future__ import annotations

import dataclasses
import difflib
import math
import operator
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, Self, TypeVar

from orbit_lite._base.patterns import late_pattern
from orbit_lite._base.text import path_of, trim
from orbit_lite.errors import ConfigurationError, Status, quote

YEAR = 366 * 86_400.0
#: The default of a setting that follows a rule of its own unless it is given a number.
AUTO: Final = "auto"
Auto = Literal["auto"]


@dataclass(slots=True, eq=False, repr=False)  # each further method would slow down every start
class Kind:
    """The syntax and the valid values of a setting.

    Attributes:
        name: the kind's name in the documentation.
        read: parses a value. For an invalid value, it raises ValueError with a description of what it expects.
        show: formats a value for a file, in a form that `read` accepts.
        none: the word that stands for None, if the setting allows None.
        is_secret: whether a value may contain a password or token.
    """

    name: str
    read: Callable[[object], Any]
    show: Callable[[Any], Any]
    none: str | None = None
    is_secret: bool = False

    def take(self, value: object) -> Any:
        """Parse a setting's value. Raises ValueError if it is invalid.

        Stray whitespace is first trimmed from both ends of a string. In a dict, this applies to the keys and the
        values.
        """
        return self.read(value if self.read is _read_path else _trimmed(value))  # a path trims itself


def _trimmed(value: object) -> object:
    if isinstance(value, str):
        return trim(value)
    if isinstance(value, dict):
        return {_trimmed(name): _trimmed(item) for name, item in value.items()}
    return value


class Config:
    """The base class of all configuration dataclasses. It validates a configuration when the object is created.

    First each setting is checked by the parser (`Kind`) with which it was declared. Then the settings are checked
    against each other. An invalid value raises ConfigurationError, which names the field, its value, and what it must
    be.
    """

    __slots__ = ()

    def __post_init__(self) -> None:
        for field in dataclasses.fields(self):  # type: ignore[arg-type]  # each child is a dataclass
            value = getattr(self, field.name)
            if value is field.default or "kind" not in field.metadata:
                continue
            try:
                read = field.metadata["kind"].take(value)
            except ValueError as error:
                raise ConfigurationError(f"{field.name}={shown(value)}: must be {error}") from error
            if read is not value:
                object.__setattr__(self, field.name, read)
        self._check_together()

    def without_secrets(self) -> Self:
        """Return a copy in which each setting that may contain a password or token is reset to its default.

        Nested configurations are treated in the same way.
        """
        values = {
            field.name: getattr(self, field.name)
            for field in dataclasses.fields(self)  # type: ignore[arg-type]  # each child is a dataclass
            if "kind" not in field.metadata or not field.metadata["kind"].is_secret
        }
        sections = {name: value.without_secrets() for name, value in values.items() if isinstance(value, Config)}
        return type(self)(**values | sections)

    def _check_together(self) -> None:
        """Raise ConfigurationError if the fields contradict each other. Subclasses override this method.

        The error's message must begin with `field=value` for the offending field.
        """


class SecretUrl(str):
    """A URL that may have a password, which its `repr` hides."""

    __slots__ = ()

    @property
    def shown(self) -> str:
        """The URL with *** for its password, even if it is malformed."""
        text = re.sub(r"(?is)(password\s*=).*?(?=&\w+=|\Z)", r"\1***", self)
        text = re.sub(r"(?s)^(\W*(?:postgres|etcd)[\w+]*)(?![\w+]|://).*@", r"\1:***@", text)  # a slip after the scheme
        text = re.sub(r"(://[^:/]*:)[^\s,/]*@", r"\1***@", text)
        return re.sub(r"(?s)(?<!http)(?<!https)(://[^:/]*:).*@", r"\1***@", text)  # seeds are ID@http://…

    def __repr__(self) -> str:
        return repr(self.shown)


def shown(value: object) -> str:
    """Format a value for a message, as TOML and people write it."""
    if isinstance(value, bool):
        return str(value).lower()
    text = SecretUrl(value if isinstance(value, str) else repr(value)).shown
    start = r"(?:(?<![^\s,'\"])|(?<=:///))"  # of an item in a list, or behind a resolver's name
    text = re.sub(start + r"([\w.-]+:)(?!//)[^\s/]+@(?![\w+-]+://)", r"\1***@", text)  # USER:PASSWORD@HOST
    return repr(quote(text)) if isinstance(value, str) else quote(text)


def suggestion(word: str, known: Iterable[str]) -> str:
    """Return ` (did you mean …?)` if one of the known words is close, else nothing."""
    close = difflib.get_close_matches(word[:100], list(known), 1)
    return f" (did you mean {close[0]}?)" if close else ""


# ---------------------------------------------------------------- fields


def setting(
    default: object,
    kind: Kind,
    *,
    key: str = "",
    variable: str | None = "",
    also: tuple[str, ...] = (),
    fallbacks: tuple[str, ...] = (),
    reloadable: bool = False,
) -> Any:
    """Declare a field of a configuration class.

    Args:
        default: the default value. Pass `dict` for an empty dict.
        kind: parses and validates the field's values.
        key: the field's dotted path in the configuration file. If empty, the field appears under its own name, in the
            TOML table of its class.
        variable: the environment variable that sets the field. If empty, the variable's name is derived from the
            class's prefix and the field's name. None means that no variable sets the field.
        also: further environment variables that set the field.
        fallbacks: environment variables that other programs define. They apply only if the file does not set the field.
        reloadable: whether a running node can take a new value.
    """
    places = {"key": key, "variable": variable, "also": also, "fallbacks": fallbacks, "reloadable": reloadable}
    metadata = {"kind": kind, **places}
    if default is dict:
        return dataclasses.field(default_factory=dict, metadata=metadata)
    return dataclasses.field(default=default, metadata=metadata)


def section(cls: type[Config], *, key: str = "", prefix: str = "", without: tuple[str, ...] = ()) -> Any:
    """Declare a field that holds a nested configuration of the class `cls`.

    Args:
        key: the name of its TOML table in the configuration file. If empty, it is derived from the field's name.
        prefix: the prefix of its fields' environment variables. If empty, it is derived from the field's name.
        without: the fields of `cls` that users cannot set in this section, because their values come from elsewhere.
    """

    def read(value: object) -> object:
        if not isinstance(value, cls):
            raise ValueError(f"a {cls.__name__}")
        return value

    metadata = {"kind": Kind(cls.__name__, read, str), "section": cls, "key": key, "prefix": prefix, "without": without}
    return dataclasses.field(default_factory=cls, metadata=metadata)


def whole(default: int | Auto | None, low: int, high: int, *, none: str | None = None, **places: Any) -> Any:
    """Declare a setting that is a whole number from `low` to `high`.

    Args:
        none: a word, such as "off", that users may write to set the value None. Without it, None is not allowed.
        places: further arguments for `setting`.
    """
    return _numeric(default, _within(WHOLE, low, high, "a whole number from {} to {}"), none, places)


def number(default: float | Auto | None, low: float, high: float, *, none: str | None = None, **places: Any) -> Any:
    """Declare a setting that is a number from `low` to `high`.

    Args:
        none: a word, such as "off", that users may write to set the value None. Without it, None is not allowed.
    """
    return _numeric(default, _within(NUMBER, low, high, "from {:g} to {:g}"), none, places)


def seconds(
    default: float | Auto | None, low: float = 0.0, high: float = YEAR, *, none: str | None = None, **places: Any
) -> Any:
    """Declare a setting that is a duration of `low` to `high` seconds.

    Args:
        none: a word, such as "off", that users may write to set the value None.
        places: further arguments for `setting`.
    """
    return _numeric(default, _within(DURATION, low, high, "from {:g} to {:g} seconds"), none, places)


def size(default: int | Auto | None, low: int, high: int, *, none: str | None = None, **places: Any) -> Any:
    """Declare a setting that is a size of `low` to `high` bytes.

    Args:
        none: a word, such as "off", that users may write to set the value None. Without it, None is not allowed.
    """
    return _numeric(default, _within(SIZE, low, high, "from {} to {} bytes"), none, places)


def flag(default: bool, **places: Any) -> Any:
    """Declare a setting that is true or false."""
    return setting(default, FLAG, **places)


def names(**places: Any) -> Any:
    """Declare a setting that is a set of names, empty by default."""
    return setting(frozenset(), NAME_SET, **places)


def statuses(default: frozenset[Status], **places: Any) -> Any:
    """Declare a setting that is a set of gRPC statuses."""
    return setting(default, STATUSES, **places)


def _numeric(default: object, kind: Kind, none: str | None, places: dict[str, Any]) -> Any:
    """Declare a setting that is a number of some kind. If its default is "auto", it takes that word, too."""
    if default == AUTO:
        kind = or_auto(kind)
    return setting(default, kind if none is None else optional(kind, word=none), **places)


def _within(kind: Kind, low: float, high: float, allowed: str) -> Kind:
    def read(value: object) -> Any:
        found = kind.read(value)
        if not low <= found <= high:
            raise ValueError(allowed.format(low, high))
        return found

    return dataclasses.replace(kind, read=read)


# ---------------------------------------------------------------- kinds of plain values

_TRUE = frozenset({"true", "yes", "on", "1"})
_FALSE = frozenset({"false", "no", "off", "0"})
_WHOLE = late_pattern(r"[+-]?[0-9]{1,18}", re.ASCII)
_NUMBER = late_pattern(r"[+-]?[0-9]{1,18}(\.[0-9]{1,18})?([eE][+-]?[0-9]{1,2})?", re.ASCII)


def _read_text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError("text that is not empty")
    return value


def _read_path(value: object) -> Path:
    if not isinstance(value, str | Path):
        raise ValueError("a path")
    return path_of(value)


def _read_whole(value: object) -> int:
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and _WHOLE.fullmatch(value):
        return int(value)
    raise ValueError("a whole number")


def _read_number(value: object) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        return float(value)
    raise ValueError("a number")


def _read_flag(value: object) -> bool:
    if isinstance(value, bool):
        return value
    if isinstance(value, str) and (word := value.lower()) in _TRUE | _FALSE:
        return word in _TRUE
    raise ValueError("true or false")


def choice(options: Mapping[str, str]) -> Kind:
    """Return the kind of a setting that accepts one of several words, in any case.

    Args:
        options: maps each lower-case spelling to the word that it means.
    """
    words = ", ".join(dict.fromkeys(options.values()))

    def read(value: object) -> str:
        if isinstance(value, str) and (word := options.get(value.lower())) is not None:
            return word
        raise ValueError(f"one of {words}" + (suggestion(value.lower(), options) if isinstance(value, str) else ""))

    return Kind(words, read, str)


def optional(kind: Kind, *, word: str = "off") -> Kind:
    """Return a setting's `Kind` (its parser) that accepts all that `kind` accepts, and also reads `word` as None."""
    return dataclasses.replace(_or_word(kind, word, None), none=word)


def or_auto(kind: Kind) -> Kind:
    """Return a setting's `Kind` that accepts all that `kind` accepts, and also "auto"."""
    return dataclasses.replace(
        _or_word(kind, AUTO, AUTO), show=lambda value: AUTO if value == AUTO else kind.show(value)
    )


def _or_word(kind: Kind, word: str, meaning: str | None) -> Kind:
    def read(value: object) -> Any:
        if value is meaning or (isinstance(value, str) and value.lower() == word):
            return meaning
        try:
            return kind.read(value)
        except ValueError as error:
            raise ValueError(f'{error}, or "{word}"') from error

    return dataclasses.replace(kind, name=f'{kind.name}, or "{word}"', read=read)


# ---------------------------------------------------------------- durations and sizes

_AMOUNT = r"[0-9]{1,15}(?:\.[0-9]{1,9})?|\.[0-9]{1,9}"
_SECONDS = {"d": 86_400.0, "h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}
#: The spellings of each unit, in any case. A lone M might be months.
_TIME_UNITS = ("d|days?", "h|hrs?|hours?", "(?-i:m)|mins?|minutes?", "s|secs?|seconds?", "ms|msecs?|milliseconds?")
# `re` compiles these two patterns at their first use, which most programs never reach.
_DURATION = "".join(rf"(?:({_AMOUNT})\s?(?ai:{unit})\s?)?" for unit in _TIME_UNITS)
_SIZE = rf"({_AMOUNT})\s?(?ai:b|bytes?|([kmgt])(ib?|b)?)?"
_BYTES = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}


#: Seconds, a timedelta, or text such as "250ms".
Duration = float | timedelta | str

# The annotations of settings that convert their values.
if TYPE_CHECKING:
    _Read = TypeVar("_Read")
    _Given = TypeVar("_Given")

    class _Converted(Generic[_Read, _Given]):
        """Tells type checkers that a dataclass's constructor takes `_Given` for a field that reads as `_Read`."""

        def __get__(self, config: object, owner: object = None) -> _Read: ...
        def __set__(self, config: object, value: _Given) -> None: ...

    _Seconds = _Converted[float, Duration]
    _OptionalSeconds = _Converted[float | None, Duration | None]
    _AutoSeconds = _Converted[float | Auto, Duration]
    _OptionalAutoSeconds = _Converted[float | Auto | None, Duration | None]
    _Names = _Converted[frozenset[str], Collection[str]]
    _Statuses = _Converted[frozenset[Status], set[Status] | frozenset[Status] | Collection[str]]
else:
    _Seconds = float
    _OptionalSeconds = float | None
    _AutoSeconds = float | Auto
    _OptionalAutoSeconds = float | Auto | None
    _Names = frozenset[str]
    _Statuses = frozenset[Status]


def seconds_of(value: object, name: str) -> float:
    """Return the seconds of a duration that a program passes as the argument `name`. Raises ConfigurationError."""
    try:
        found = float(value) if hasattr(value, "__float__") else _read_duration(value)
        if math.isnan(found):
            raise ValueError("a number")
    except ValueError as error:
        raise ConfigurationError(f"{name}={quote(repr(value))}: must be {error}") from None
    return found


def limit_of(timeout: Duration | None) -> float | None:
    """Convert the `timeout` argument of a call to seconds. None stays None.

    Raises ConfigurationError if the argument is not a valid duration.
    """
    if (type(timeout) is float or type(timeout) is int) and timeout > 0:  # for speed, since each call comes here
        return float(timeout)
    return None if timeout is None else seconds_of(timeout, "timeout")


def _read_duration(value: object) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, str) and (text := trim(value)):
        if re.fullmatch(_AMOUNT, text):
            return float(text)
        if match := re.fullmatch(_DURATION, text):
            *amounts, milliseconds = map(float, match.groups("0"))
            return sum(map(operator.mul, amounts, _SECONDS.values()), milliseconds / 1000)
    raise ValueError('seconds, or a duration such as "250ms", "30s", "1m30s"')


def _show_duration(value: float) -> str:
    for unit in ("d", "h", "m"):
        if value and value % _SECONDS[unit] == 0:
            return f"{value / _SECONDS[unit]:.0f}{unit}"
    thousands = value * 1000
    return f"{thousands:.0f}ms" if 0 < value < 1 and thousands == int(thousands) else f"{value:.12g}s"


def _read_size(value: object) -> int:
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and (match := re.fullmatch(_SIZE, value)):
        amount, prefix, ending = match.groups("")
        if prefix and not ending:
            unit = prefix.upper()
            raise ValueError(f'"{amount}{unit}iB" or "{amount}{unit}B": {prefix} alone may count by 1024 or by 1000')
        units, _, decimals = amount.partition(".")
        factor: int = (1000 if ending.lower() == "b" else 1024) ** ("kmgt".index(prefix.lower()) + 1) if prefix else 1
        if re.fullmatch(r"[1-9][0-9]{0,2}\.[0-9]{3}", amount):
            raise ValueError("a size without a point before three digits, which may separate thousands or decimals")
        if prefix or not decimals:
            return int(units + decimals) * factor // int(10 ** len(decimals))
    raise ValueError('bytes, or a size such as "64KiB", "16MiB", "16MB"')


def _show_size(value: int) -> str | int:
    for unit, factor in _BYTES.items():
        if factor > 1 and value and value % factor == 0:
            return f"{value // factor}{unit}"
    return value


# ---------------------------------------------------------------- lists


def words(value: object, expected: str) -> list[str]:
    """Read an array of strings, or one string with commas or line ends between them. Raises ValueError(expected)."""
    if isinstance(value, str):
        value = [word for word in re.split("[,\r\n]", value) if trim(word)]
    if not isinstance(value, list | tuple | frozenset | set):
        raise ValueError(expected)
    if not all(isinstance(word, str) and trim(word) for word in value):
        raise ValueError(expected)
    return list(map(trim, value))


def _read_names(value: object) -> tuple[str, ...]:
    return tuple(dict.fromkeys(words(value, "a list of names")))


def _read_statuses(value: object) -> frozenset[Status]:
    if isinstance(value, frozenset | set) and all(isinstance(status, Status) for status in value):
        return frozenset(value)
    found = set()
    for word in words(value, "a list of gRPC statuses"):
        if word.upper() not in Status.__members__:
            raise ValueError(f"gRPC statuses, not {quote(word)!r}{suggestion(word.upper(), Status.__members__)}")
        found.add(Status[word.upper()])
    return frozenset(found)


TEXT = Kind("text", _read_text, str)
PATH = Kind("path", _read_path, str)
WHOLE = Kind("number", _read_whole, int)
NUMBER = Kind("number", _read_number, float)
FLAG = Kind("true, false", _read_flag, bool)
DURATION = Kind("duration", _read_duration, _show_duration)
SIZE = Kind("size", _read_size, _show_size)
NAMES = Kind("list", _read_names, list)
NAME_SET = Kind("list", lambda value: frozenset(_read_names(value)), sorted)
STATUSES = Kind("list", _read_statuses, lambda value: [status.name for status in sorted(value)])
