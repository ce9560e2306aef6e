"""Choose Python names for the declarations of a .proto file.

The names are the same as from betterproto's generator, except where its names were wrong or collided.
"""

from __future__ import annotations

import itertools
import re
import warnings
from collections import Counter
from collections.abc import Iterable, Mapping

import betterproto
from betterproto.casing import pascal_case, safe_snake_case, sanitize_name, snake_case
from betterproto.compile.importing import get_type_reference
from betterproto.compile.naming import pythonize_enum_member_name

from orbit_lite.codec import Message

#: Names that a field must not have. `load` and `dump` are allowed: they are common, and no other method calls them.
OF_MESSAGES = frozenset(dir(Message)) - {"load", "dump"}
OF_STUBS = frozenset({"channel", "timeout", "deadline", "metadata"})
#: The builtins that generated modules use. An extension of such a name would hide them in all classes.
OF_MODULES = frozenset({"bool", "bytes", "dict", "float", "int", "list", "str"})
#: Names that an enum member must not have. `is_integer` of later Pythons is included, so all Pythons give one output.
_OF_ENUMS = frozenset(dir(betterproto.Enum)) | {"is_integer", "mro", "_value_map_", "_member_map_"}
_OF_OUR_ENUMS = frozenset({"_full_name", "_proto_names", "_json_names", "_by_json_name"})


def distinct(wanted: Mapping[str, str], reserved: Iterable[str] = ()) -> dict[str, str]:
    """Map names from a .proto file to Python names, so that no two get the same Python name.

    Several names may have the same preferred Python name. If one of them is already spelled like that, it wins. Each of
    the others keeps its spelling from the .proto file, or gets a suffix.

    Args:
        wanted: the preferred Python name for each name of the .proto file.
        reserved: Python names that must not be used.
    """
    taken, names = set(reserved), {}
    order = sorted(wanted, key=lambda name: (wanted[name] != name, name.count("."), name))
    for name in order:
        if wanted[name] not in taken:
            names[name] = wanted[name]
            taken.add(wanted[name])
    for name in order:
        if name not in names:
            own, stem = sanitize_name(name.replace(".", "_")), wanted[name].rstrip("_")
            # Classes, fields and imports do not hide each other as long as each keeps its first character.
            first = [own] if own[0] == wanted[name][0] != "_" else []
            choices = itertools.chain(first, [f"{stem}_"], (f"{stem}_{count}" for count in itertools.count(2)))
            names[name] = next(choice for choice in choices if choice not in taken)
            taken.add(names[name])
    return names


def of_class(name: str) -> str:
    """Return the preferred Python name of a message, enum or service class: `OrderItem` for `Order.Item`."""
    wanted = pascal_case(name)
    return sanitize_name(wanted if wanted[:1].isalpha() else f"X{wanted}")


def of_attributes(names: Iterable[str], reserved: Iterable[str] = ()) -> dict[str, str]:
    """Map the .proto names of one class's fields or methods to snake_case Python names that are all different."""
    return distinct({name: safe_snake_case(name) for name in names}, reserved)


def of_extensions(names: Iterable[str], reserved: Iterable[str]) -> dict[str, str]:
    """Return the Python name of each extension in a module: `order_gift` for `Order.gift`."""
    return distinct({name: safe_snake_case(name.replace(".", "_")) for name in names}, {*reserved, *OF_MODULES})


def of_members(enum: str, values: Mapping[str, int]) -> dict[str, str]:
    """Return the names of an enum's members, without the prefix that repeats the enum's name."""
    prefixes, first = [f"{snake_case(enum).upper()}_"], next(iter(values))
    # Also remove a longer prefix, such as JOB_STATE_ in the enum State. But keep a prefix that only one value has, such
    # as NO_ACCESS_ in the enum Access: it is part of that value's meaning.
    head, found, rest = first.partition(prefixes[0])
    is_shared = len(values) > 1 and all(name.startswith(head + found) for name in values)
    if found and (is_shared or rest in ("UNSPECIFIED", "UNKNOWN")):
        prefixes.append(head + found)
    wanted = {}
    for name, number in values.items():
        short = next((name.removeprefix(prefix).strip("_") for prefix in prefixes if name.startswith(prefix)), "")
        is_free = short and values.get(sanitize_name(short), number) == number
        wanted[name] = sanitize_name(short if is_free else re.sub("^_+", "_", name))
    return distinct(wanted, _OF_ENUMS | _OF_OUR_ENUMS)


def former_members(enum: str, values: Mapping[str, int]) -> dict[str, int]:
    """Map the names that betterproto's generator would give an enum's members to the members' numbers.

    A name that it would give to several members is left out.
    """
    former = [(pythonize_enum_member_name(name, enum), number) for name, number in values.items()]
    uses = Counter(name for name, _ in former)
    return {name: number for name, number in former if uses[name] == 1}


def of_request(package: str, type_name: str, *, streams: bool) -> str:
    """Return the name of a method's request argument, as betterproto's generator derives it from the request's type."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # it calls `os.path.commonprefix`
        reference = get_type_reference(
            package=package,
            imports=set(),
            source_type=f".{type_name}",
            typing_compiler=None,  # type: ignore[arg-type]  # only needed to unwrap
            unwrap=False,
        )
    name = safe_snake_case(reference) + "_iterator" * streams
    return f"{name}_" if name in ("self", "timeout", "deadline", "metadata") else name
