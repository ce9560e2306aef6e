"""An assignment to a field's JSON name, or to a oneof's name, raises. Other attributes stay allowed."""

import copy
from dataclasses import dataclass

import pytest

from orbit_lite.codec import decode, encode, generated, well_known
from orbit_lite.codec.descriptors import DescriptorPool
from orbit_lite.codec.plan import plan_of
from orbit_lite.codec.well_known import default
from orbit_proto.orbit.shared import KeyProto, MessageProto
from tests.helpers.tracing import on_each_call

STYLES = [generated.Message, generated.NullableMessage]


def flat_class(base):
    """Return a class as the generator writes it. It has only scalars, and so no `__setattr__` hook."""

    @generated.message("law.Flat")
    class Flat(base):
        user_id: int = generated.field(1, "int32")
        image_url: str = generated.field(2, "string", proto_name="imageURL")
        title: str = generated.field(3, "string", json_name="heading")
        load_: int = generated.field(4, "int32", proto_name="load")

    return Flat


def class_with_a_oneof(base):
    @generated.message("law.Choice")
    class Choice(base):
        user_id: int = generated.field(1, "int32")
        card: str = generated.field(2, "string", group="payment")
        voucher: str = generated.field(3, "string", group="payment")

    return Choice


def class_of_a_pool(_):
    from betterproto.lib.google import protobuf as pb

    fields = [
        pb.FieldDescriptorProto(name="user_id", number=1, type=5, label=1),
        pb.FieldDescriptorProto(name="card", number=2, type=9, label=1, oneof_index=0),
    ]
    message = pb.DescriptorProto(name="Choice", field=fields, oneof_decl=[pb.OneofDescriptorProto(name="payment")])
    pool = DescriptorPool()
    pool.add(bytes(pb.FileDescriptorProto(name="a.proto", package="law", message_type=[message], syntax="proto3")))
    return pool.message("law.Choice")


def assert_refused(message, name, advice):
    before = encode(message)
    with pytest.raises(AttributeError, match=f"has no field '{name}'.*{advice}"):
        setattr(message, name, 7)
    assert name not in vars(message)
    assert encode(message) == before


@pytest.mark.parametrize("base", STYLES)
@pytest.mark.parametrize("class_of", [flat_class, class_with_a_oneof, class_of_a_pool])
@pytest.mark.parametrize("is_decoded", [False, True])
def test_a_json_name_raises_and_another_attribute_stays(base, class_of, is_decoded):
    cls = class_of(base)
    message = decode(cls, b"\x08\x05") if is_decoded else cls(user_id=5)
    for each in message, copy.copy(message), copy.deepcopy(message):
        assert_refused(each, "userId", "'user_id'")
        assert not hasattr(each, "userId")
        each.tenant = "shop"
        each.user_id = 6
        assert (each.tenant, encode(each)) == ("shop", b"\x08\x06")


@pytest.mark.parametrize("base", STYLES)
def test_each_name_of_the_proto_file_raises(base):
    message = flat_class(base)(user_id=5)
    assert_refused(message, "imageURL", "'image_url'")
    assert_refused(message, "heading", "'title'")
    assert_refused(message, "load", "'load_'")
    assert message.load.__self__ is message  # the method of that name


@pytest.mark.parametrize("base", STYLES)
def test_a_oneof_raises_and_names_its_members(base):
    assert_refused(class_with_a_oneof(base)(card="1"), "payment", "card, voucher")


def test_the_classes_of_the_library_refuse_too():
    assert_refused(MessageProto(), "messageId", "'message_id'")
    assert_refused(KeyProto(string_key="a"), "key", "string_key")
    for module in well_known, default:
        assert_refused(module.Value(), "kind", "number_value")


@pytest.mark.parametrize("base", STYLES)
@pytest.mark.parametrize("is_base_used", [False, True])
def test_a_subclass_may_define_such_a_name(base, is_base_used):
    choice = class_with_a_oneof(base)
    if is_base_used:
        choice()

    @dataclass(eq=False, repr=False)
    class Own(choice):
        payment = "unknown"

    message = Own()
    message.payment = "cash"
    assert message.payment == "cash"
    assert_refused(message, "userId", "'user_id'")


@pytest.mark.parametrize("base", STYLES)
def test_an_assignment_to_a_field_of_a_flat_class_calls_nothing(base):
    message = flat_class(base)()
    assert plan_of(type(message)).hookless
    calls = []
    with on_each_call(calls.append):
        message.user_id = 7
    assert [call for call in calls if "orbit_lite" in str(call)] == []


@pytest.mark.parametrize("base", STYLES)
@pytest.mark.parametrize("class_of", [flat_class, class_of_a_pool])
def test_dir_lists_no_name_that_cannot_be_read(base, class_of):
    message = class_of(base)(user_id=5)
    values = {name: getattr(message, name) for name in dir(message) if name[0] != "_" and name != "card"}
    assert values["user_id"] == 5
    assert "load" in values
