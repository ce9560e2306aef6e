"""Let pydantic read each field of a message by its JSON name, too. It would drop such a key without an error."""

from __future__ import annotations

from typing import Any

from orbit_lite.codec.plan import plan_of


def schema_with_json_names(cls: type[Any], source: object, handler: Any) -> Any:
    """Return pydantic's core schema of a message class, as `__get_pydantic_core_schema__`."""
    schema = handler(source)
    try:
        inner = handler.resolve_ref_schema(schema)
    except LookupError:  # the type is recursive, and its outermost use is still being described
        return schema
    while inner["type"] != "dataclass-args" and "schema" in inner:  # validators wrap the fields
        inner = inner["schema"]
    if inner["type"] != "dataclass-args":
        return schema
    fields = plan_of(cls).by_name
    for argument in inner["fields"]:
        field = fields.get(argument["name"])
        if field is not None and field.json_name not in fields and argument.get("validation_alias") is None:
            argument["validation_alias"] = [[field.name], [field.json_name]]
    return schema
