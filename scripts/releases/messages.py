"""`python -m releases.messages` prints an example of every message as JSON: what it says, and its bytes."""

from __future__ import annotations

import base64
import importlib
import json
from collections import Counter
from collections.abc import Iterator
from typing import Any

import betterproto

from orbit_lite.codec import encode
from orbit_lite.codec.json import Json, from_json, to_json
from orbit_lite.codec.plan import FieldPlan, Label, plan_of

PACKAGES = ("orbit.shared", "orbit.consensus", "orbit.transactions", "orbit.lite", "grpc.health.v1")


def examples() -> Iterator[dict[str, Json]]:
    """Yield a message of every class, and one more for each further member of a oneof."""
    for package in PACKAGES:
        module = importlib.import_module(f"orbit_proto.{package}")
        for name, cls in sorted(vars(module).items()):
            if isinstance(cls, type) and issubclass(cls, betterproto.Message) and cls.__module__ == module.__name__:
                for variant in range(variants(cls)):
                    message = from_json(cls, fill(cls, variant, ()))
                    yield {"message": f"{package}.{name}", "says": to_json(message), "bytes": encode(message).hex()}


def variants(cls: type[betterproto.Message]) -> int:
    members = Counter(field.oneof for field in plan_of(cls).fields if field.oneof)
    return max(members.values(), default=1)


def fill(cls: type[betterproto.Message], variant: int, around: tuple[type[Any], ...]) -> dict[str, Json]:
    """Return JSON that sets all fields but those that contain one of the messages `around`."""
    seen: Counter[str] = Counter()
    values: dict[str, Json] = {}
    for field in plan_of(cls).fields:
        if field.oneof:
            seen[field.oneof] += 1
            if seen[field.oneof] != variant + 1:
                continue
        if field.cls not in (*around, cls):
            value = example(field, field.kind, (*around, cls))
            keys = {"string": "key", "bool": "true"}
            match field.label:
                case Label.MAP:
                    value = {keys.get(field.key or "", "1"): value}
                case Label.REPEATED:
                    value = [value, value]
            values[field.name] = value
    return values


def example(field: FieldPlan, kind: str, around: tuple[type[Any], ...]) -> Json:
    match kind:
        case "string":
            return f"{field.name} é"
        case "bytes":
            return base64.b64encode(field.name.encode()).decode()
        case "bool":
            return True
        case "float" | "double":
            return field.number + 0.5
        case "enum":
            return 1
        case "timestamp":
            return "2026-12-18T17:05:00.123456Z"
        case "duration":
            return "1.500s"
        case "wrapper":
            return example(field, field.wrapped or "", around)
        case "message":
            return fill(field.cls, 0, around)  # type: ignore[arg-type]
        case _:
            return field.number * 1000


if __name__ == "__main__":
    print("[", ",\n".join(map(json.dumps, examples())), "]", sep="\n")
