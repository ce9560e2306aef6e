"""Sends an exception to the caller with its class intact, if the actor's class registers it in `errors`.

It travels as JSON: the name of the registered class, the `args`, and the attributes. Among the attributes, names with
two underscores say which subclass it is and how values were converted; a caller that does not know them skips them.
The caller's copy is made without calling `__init__`, which may take other arguments.

A value that cannot be sent becomes a short text.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, cast

from orbit_lite._base.annotations import UNRESOLVED, hint_in
from orbit_lite.actors.model.json_values import json_copy
from orbit_lite.actors.saved_names import saved_name
from orbit_lite.actors.values.fields import ALWAYS_KNOWN, hint_of
from orbit_lite.actors.values.forms import form_of
from orbit_lite.actors.values.texts import TEXTS
from orbit_lite.errors import OrbitError, quote
from orbit_lite.model.json import parse_strictly

#: An exception travels in the metadata of the reply, which must stay small.
_LONGEST = 4_096

#: The attribute that lists the exception's class and its bases below the registered class, each with its module.
CLASSES = "__classes__"
#: For an attribute, or the position of an argument: one of `_TYPES`, `_CUT`, or "." and the attribute whose annotation
#: has converted it.
_FORMS = "__forms__"
_TYPES: dict[str, Any] = {cls.__name__: cls for cls in (*TEXTS, tuple, set, frozenset)}
_CUT = "cut"


class Cut(str):
    """A text that stands in for an argument or attribute of an exception when the exception is encoded.

    It is used if the real value is too large, or has no JSON form.
    """

    __slots__ = ()


def values_of(error: BaseException) -> dict[str, Any]:
    """Return an exception's arguments and attributes in one dict. The arguments have the keys "0", "1", and so on."""
    attributes = {name: getattr(error, name) for name in _slots(type(error)) if hasattr(error, name)} | vars(error)
    args = {str(position): arg for position, arg in enumerate(error.args)}
    return args | {name: value for name, value in attributes.items() if not name.startswith("__")}


def registered_class(error: BaseException, classes: Sequence[type[BaseException]]) -> type[BaseException] | None:
    """Return the error's class or its nearest base among `classes`, or None.

    An OrbitError matches only a class that is itself an OrbitError, and not a base such as Exception.
    """
    found = next((cls for cls in type(error).__mro__ if cls in classes), None)
    return None if found is None or (isinstance(error, OrbitError) and not issubclass(found, OrbitError)) else found


def write_exception(
    error: BaseException, registered: type[BaseException] | None = None, longest: int = _LONGEST
) -> str:
    """Encode an exception as ASCII JSON text. Return "" if it cannot be made short enough.

    A value that is too large, or has no JSON form, is replaced by the start of its text, or by its type's name.

    Args:
        error: the exception.
        registered: the base class that callers know, if that is not the exception's own class.
        longest: the most characters of the result.
    """
    cls = type(error)
    registered = registered or cls
    values = values_of(error)
    attributes = {name: value for name, value in values.items() if not name.isdigit()}
    written = {key: _written(cls, key, value, attributes) for key, value in values.items()}
    subclasses = [saved_name(base) for base in cls.__mro__ if registered in base.__mro__[1:]]
    for largest in [*sorted(written, key=lambda key: -len(json.dumps(written[key]))), None]:
        extra = {CLASSES: subclasses, _FORMS: {key: form for key, (_, form) in written.items() if form}}
        named = {name: written[name][0] for name in attributes} | {name: item for name, item in extra.items() if item}
        args = [written[str(position)][0] for position in range(len(error.args))]
        text = json.dumps([registered.__name__, args, named], separators=(",", ":")).replace("\x7f", "\\u007f")
        if len(text) <= longest:
            return text
        if largest is not None:
            written[largest] = _cut(values[largest])
    return ""


def _written(cls: type, key: str, value: object, attributes: dict[str, Any]) -> tuple[Any, str]:
    """Convert one argument or attribute of an exception to JSON.

    Returns:
        The JSON value, and a name that says how it was converted. The name is sent under the key `_FORMS`, so that
        the receiver can convert the value back.
    """
    names = [f".{name}" for name, item in attributes.items() if name == key or (key.isdigit() and item is value)]
    for how in [*names, *(name for name, kind in _TYPES.items() if isinstance(value, kind)), ""]:
        with suppress(OrbitError):
            form = form_of(_annotation(cls, how))
            if form is not None and form.plain is None:
                return json_copy(form.dump(value, key), key), how
            if not how:
                return json_copy(value, key), how
    return _cut(value)


def _cut(value: object) -> tuple[str, str]:
    """Return a short text to send in place of an exception's value, and the tag `_CUT` that says it was replaced.

    A string is shortened. Any other object gives only its type's name, because its text may hold what the actor's
    author never meant to send.
    """
    return quote(value, 100) if isinstance(value, str) else f"<{type(value).__name__}>", _CUT


def _annotation(cls: type, how: str) -> Any:
    """Return the type to use for converting an argument or attribute of an exception to and from JSON.

    `cls` is the exception's class. `how` is the label that is sent with the value, under the key `_FORMS`. The label is
    either the name of a plain type, or ".name". The form ".name" means the type with which `cls` annotates its
    attribute or constructor parameter `name`.
    """
    if not how.startswith("."):
        return _TYPES.get(how, Any)
    if (hint := hint_of(cls, how[1:], None)) is not None:
        return hint
    with suppress(*UNRESOLVED):
        return hint_in(inspect.getattr_static(cls, "__init__"), how[1:], ALWAYS_KNOWN)
    return Any


def _slots(cls: type) -> list[str]:
    """Return the attributes that are not in `__dict__`, such as the `filename` of an OSError."""
    members = [member for base in cls.__mro__ for member in vars(base).items()]
    slots = [name for name, member in members if isinstance(member, MemberDescriptorType | GetSetDescriptorType)]
    return [name for name in slots if name != "args" and not name.startswith("__")]


def read_exception(text: str, classes: Sequence[type[BaseException]]) -> BaseException | None:
    """Rebuild an exception from the text of `write_exception`. Return None if it is none of these classes.

    If this program lacks the exception's subclass, the result is an instance of the nearest base.
    """
    try:
        name, args, attributes = parse_strictly(text)
        registered = next(cls for cls in classes if cls.__name__ == name)
        known = {saved_name(cls): cls for cls in subclasses_of(registered) if "_is_combined" not in vars(cls)}
        found = [known[key] for key in map(tuple, attributes.get(CLASSES, ())) if key in known]
    except (ValueError, TypeError, AttributeError, StopIteration, RecursionError):
        return None
    for cls in [*_combined(found), *found, registered]:
        with suppress(ValueError, TypeError, AttributeError, OrbitError):  # another version may have written it
            return _rebuilt(cls, args, attributes)
    return None


def _combined(classes: Sequence[Any]) -> list[type[BaseException]]:
    """Return the class of a peer's error, which is made at run time, if that heads a list of a class and its bases.

    It has the name of its first base, and the class of its gRPC status as its second base.
    """
    if len(classes) < 2 or classes[0] is not classes[1]:
        return []
    return [cls._combined_with(classes[0]) for cls in classes if hasattr(cls, "_combined_with")][:1]


def subclasses_of(cls: type[BaseException]) -> Iterator[type[BaseException]]:
    """Yield all loaded classes that derive from a class."""
    for subclass in cls.__subclasses__():
        yield subclass
        yield from subclasses_of(subclass)


def _rebuilt(cls: type[BaseException], args: list[Any], attributes: dict[str, Any]) -> BaseException:
    forms = attributes.get(_FORMS, {})

    def read(key: str, value: Any) -> Any:
        if forms.get(key) == _CUT:
            return Cut(value)
        form = form_of(_annotation(cls, forms[key])) if key in forms else None
        return value if form is None else form.load(value, key)

    taken = tuple(read(str(position), arg) for position, arg in enumerate(args))
    try:
        error = cls.__new__(cls, *taken)
    except TypeError:  # with the bases `RuntimeError, OSError`, only the second one can create the instance
        error = OSError.__new__(cast(type[OSError], cls), *taken)
    slots = _slots(cls)
    object.__setattr__(error, "args", taken)  # a frozen dataclass refuses `setattr`
    for name, value in attributes.items():
        if name not in slots:
            if not name.startswith("__"):
                vars(error)[name] = read(name, value)
        elif value != getattr(error, name, ...):  # an OSError shows a `filename` that was set to None
            with suppress(AttributeError):  # some are read-only
                object.__setattr__(error, name, read(name, value))
    if cut := [f"args[{key}]" if key.isdigit() else key for key, how in forms.items() if how == _CUT]:
        vars(error)["__notes__"] = [f"Too large to travel, or no JSON, and replaced by a text: {', '.join(cut)}"]
    return error
