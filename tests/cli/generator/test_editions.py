"""Each feature of edition 2024 that affects a message has the effect that it has in google.protobuf."""

import pytest

from tests.cli.generator.editions import (
    FEATURES,
    SCHEMA,
    test_bytes_are_refused_known_and_written_again_in_the_same_way,
    test_extensions_follow_the_features_of_their_file_but_always_have_presence,
    test_messages_agree_in_binary_and_in_json,
)

__all__ = [
    "test_bytes_are_refused_known_and_written_again_in_the_same_way",
    "test_extensions_follow_the_features_of_their_file_but_always_have_presence",
    "test_messages_agree_in_binary_and_in_json",
]  # tests


@pytest.fixture(scope="module", params=FEATURES)
def made(request, make, nullable):
    option = request.param and f"option features.{request.param};"
    return make(f'edition = "2024"; {option}{SCHEMA}', nullable=nullable)


def test_an_extension_of_a_message_set_gets_no_object(make):
    made = make(
        'edition = "2024"; message Set { option message_set_wire_format = true; extensions 4 to max; }'
        "message Item {} extend Set { Item item = 4; }"
    )
    assert not hasattr(made.module(), "item")
