from __future__ import annotations

import dataclasses
import operator
from collections.abc import Iterator

from orbit_lite.config import Config
from orbit_lite.node.settings.loading import SETTINGS
from orbit_lite.node.settings.node_config import NodeConfig


def fields(config: Config, prefix: str = "") -> Iterator[str]:
    """Return the names of all fields, `section.field` for those of a section."""
    for field in dataclasses.fields(config):  # type: ignore[arg-type]  # each child is a dataclass
        value = getattr(config, field.name)
        if isinstance(value, Config):
            yield from fields(value, f"{prefix}{field.name}.")
        else:
            yield prefix + field.name


def test_every_field_of_every_configuration_class_is_a_setting() -> None:
    set_by_the_server = {"max_concurrent_streams", "preface_timeout", "request_budget"}
    attributes = {setting.attribute for setting in SETTINGS}
    assert set(fields(NodeConfig())) - attributes == {f"server.http2.{name}" for name in set_by_the_server}, (
        "take the field out of `without=` of its section; if the server sets it, name it in `set_by_the_server`"
    )


def test_keys_attributes_and_variables_are_unique() -> None:
    for names in (
        [setting.key for setting in SETTINGS],
        [setting.attribute for setting in SETTINGS],
        [variable for setting in SETTINGS for variable in setting.env + setting.fallback_env],
    ):
        assert len(names) == len(set(names))


def test_no_key_is_a_table_of_others() -> None:
    keys = {setting.key for setting in SETTINGS}
    assert not {key for key in keys for other in keys if other.startswith(f"{key}.")}


def test_our_own_variables_have_our_prefix_and_others_have_not() -> None:
    for setting in SETTINGS:
        assert all(variable.startswith("ORBIT_") for variable in setting.env)
        assert not any(variable.startswith("ORBIT_") for variable in setting.fallback_env)


def test_every_default_is_allowed_and_can_be_written_and_read_back() -> None:
    for setting in SETTINGS:
        default = operator.attrgetter(setting.attribute)(NodeConfig())
        if default is not None:
            assert setting.kind.read(setting.kind.show(default)) == default
