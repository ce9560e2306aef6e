"""The tests that each edition must pass. The file that imports them gives them the fixture `made`."""

import pytest

from orbit_lite.codec import DecodeError, decode, encode

#: The defaults, and each other value that a file may choose.
FEATURES = [
    "",
    "field_presence = IMPLICIT",
    "enum_type = CLOSED",
    "repeated_field_encoding = EXPANDED",
    "utf8_validation = NONE",
    "message_encoding = DELIMITED",
    "json_format = LEGACY_BEST_EFFORT",
    "enforce_naming_style = STYLE_LEGACY",
    "default_symbol_visibility = LOCAL_ALL",
]
SCHEMA = """
enum Kind { KIND_NONE = 0; KIND_SOME = 1; }
export message Plain {
  local message Inner { int32 number = 1; }
  int32 number = 1;
  Kind kind = 2;
  repeated int32 numbers = 3;
  string text = 4;
  Inner inner = 5;
  map<string, Inner> by_name = 6;
  oneof choice { Inner chosen = 7; string word = 8; }
  extensions 9 to 13;
}
extend Plain { int32 more = 9; Kind more_kind = 10; repeated int32 more_numbers = 11; Plain.Inner more_inner = 12; }
local message Overridden {
  enum Closed { option features.enum_type = CLOSED; CLOSED_ONE = 1; }
  int32 implicit = 1 [features.field_presence = IMPLICIT];
  Closed closed = 2 [features.field_presence = EXPLICIT];
  repeated int32 numbers = 3 [features.repeated_field_encoding = EXPANDED];
  string text = 4 [features.utf8_validation = NONE];
  Plain.Inner inner = 5 [features.message_encoding = DELIMITED];
}
message Required { int32 number = 1 [features.field_presence = LEGACY_REQUIRED, default = 5]; }
"""
#: Bytes on which the features differ: nothing, a zero, a number without a name, both forms of a list, no UTF-8, and
#: both forms of a sub-message.
PROBES = [
    b"",
    b"\x08\0",
    b"\x10\x07",
    b"\x18\1\x18\2",
    b"\x1a\2\1\2",
    b"\x22\1\xff",
    b"\x2a\2\x08\1",
    b"\x2b\x08\1\x2c",
]


def test_messages_agree_in_binary_and_in_json(made):
    assert len(made.classes) == 4
    for name in made.classes:
        made.compare(name, seed=1)


def test_bytes_are_refused_known_and_written_again_in_the_same_way(made):
    from google.protobuf import message, unknown_fields

    for name in ("Plain", "Overridden", "Required"):
        for probe in PROBES:
            try:
                theirs = made.theirs(name).FromString(probe)
                written = theirs.SerializeToString()
            except (message.DecodeError, message.EncodeError):  # upb misses a required field only when it writes
                with pytest.raises(DecodeError):
                    decode(made.classes[name], probe)
                continue
            ours = decode(made.classes[name], probe)
            assert encode(ours) == written, (name, probe)
            assert bool(ours._unknown_fields) == bool(len(unknown_fields.UnknownFieldSet(theirs))), (name, probe)


def test_extensions_follow_the_features_of_their_file_but_always_have_presence(made):
    module = made.module()
    ours, theirs = module.Plain(), made.theirs("Plain")()
    module.more.set(ours, 0)
    module.more_kind.set(ours, module.Kind.NONE)
    module.more_numbers.set(ours, [1, 2])
    module.more_inner.set(ours, module.PlainInner(number=3))
    find = made.pool.FindExtensionByName
    theirs.Extensions[find("more")] = 0
    theirs.Extensions[find("more_kind")] = 0
    theirs.Extensions[find("more_numbers")].extend([1, 2])
    theirs.Extensions[find("more_inner")].number = 3
    assert len(encode(ours)) == theirs.ByteSize()
    assert theirs.FromString(encode(ours)) == theirs
    unnamed = b"\x50\x07"
    is_open = theirs.FromString(unnamed).HasExtension(find("more_kind"))
    assert module.more_kind.is_set(decode(module.Plain, unnamed)) == is_open
