"""A generated class puts off its work. No use can tell, whichever comes first and however that ends."""

import dataclasses
import gc
import inspect
import itertools
import subprocess
import sys
from contextlib import suppress
from unittest import mock

import pytest

from orbit_lite.codec import compile as compiling
from orbit_lite.codec import decode, encode, generated
from orbit_lite.codec.binary import decoder_of, encoder_of
from tests.codec import first_use
from tests.codec.first_use import DATA, USES, new_module, new_order
from tests.helpers.tracing import on_each_call

pytestmark = pytest.mark.pypy


@pytest.fixture(autouse=True)
def first_and_later_calls():
    """Leave the choice between shared parts and a class's own functions to the codec."""


@pytest.fixture(params=first_use.BASES)
def base(request):
    return request.param


@pytest.fixture
def compiled(monkeypatch):
    """The sources that the codec compiles."""
    sources = []
    monkeypatch.setattr(compiling, "compile", lambda *given: sources.append(given[0]) or compile(*given), raising=False)
    return sources


@pytest.mark.parametrize("first", USES)
def test_any_use_may_be_the_first(base, first):
    module = new_module(base)
    for use in first, *USES:
        use(module)


@pytest.mark.slow
@pytest.mark.repeated(by="libraries")
def test_threads_may_meet_at_the_first_use():
    subprocess.run([sys.executable, first_use.__file__, "20"], check=True)


def interrupted(use, module, place):
    """Run a use, and raise KeyboardInterrupt at its call number `place`. Return whether it has had so many calls."""
    counter = itertools.count()

    def interrupt(code):
        # Python only reports an error in a generator that it closes.
        if not code.co_flags & inspect.CO_GENERATOR and next(counter) == place:
            raise KeyboardInterrupt

    with suppress(KeyboardInterrupt), on_each_call(interrupt):
        use(module)
    return next(counter) > place


@pytest.mark.slow
@pytest.mark.parametrize("first", [first_use.send, first_use.receive, first_use.inspect_fields])
def test_an_interrupt_in_a_first_use_leaves_the_class_whole(base, first):
    first(new_module(base))
    for place in itertools.count(0, 11):
        module = new_module(base)
        if not interrupted(first, module, place):
            break
        for use in first, first_use.inspect_fields, first_use.receive:
            use(module)
    assert place > 100


def test_a_call_makes_no_dataclass_and_compiles_nothing_that_another_class_has_compiled(base, compiled):
    first_use.send(new_module(base))
    first_use.receive(new_module(base))
    compiled.clear()
    module = new_module(base)
    with mock.patch("dataclasses.dataclass", side_effect=AssertionError):
        assert encode(new_order(module)) == encode(decode(module.Order, DATA)) == DATA
    assert compiled == []


def test_later_calls_run_one_function_for_each_message(base):
    module = new_module(base)
    order = module.Order(7, [module.Line("a")])
    write, read = encoder_of(module.Order), decoder_of(module.Order)

    def functions_of_a_call():
        codes = []
        with on_each_call(codes.append):
            read(write(order))
        return [code.co_name for code in codes if "orbit_lite" in code.co_filename]

    assert len(functions_of_a_call()) > 20
    for _ in range(compiling._FIRST_CALLS + 1):
        read(write(order))
    assert functions_of_a_call() == ["encode_one", "encode", "encode", "decode_one", "decode", "decode"]


@pytest.mark.skipif(sys.implementation.name != "cpython", reason="only CPython makes an instance's dict on demand")
def test_a_first_call_does_not_slow_down_the_attributes_of_its_message():
    @generated.message("first_use.Note")
    class Note(generated.NullableMessage):
        text: str = generated.field(1, "string", empty="")

    note = Note("a")
    assert encode(note) == b"\x0a\x01a"
    assert dict not in map(type, gc.get_referents(note))


def test_a_class_that_was_only_decoded_shows_its_real_constructor(base):
    cls = new_module(base).Line
    decode(cls, b"")
    before = inspect.signature(cls), inspect.getfullargspec(cls.__init__), cls.__init__.__qualname__
    with pytest.raises(TypeError, match=r"Line\.__init__\(\) got an unexpected keyword argument 'colour'"):
        cls(colour=1)
    cls()
    assert (inspect.signature(cls), inspect.getfullargspec(cls.__init__), cls.__init__.__qualname__) == before


def test_a_patch_of_the_constructor_outlasts_the_first_construction(base):
    cls = new_module(base).Line
    decode(cls, b"")
    with mock.patch.object(cls, "__init__", autospec=True, side_effect=cls.__init__) as patched:
        assert [cls("a").sku, cls("b").sku] == ["a", "b"]
    assert patched.call_count == 2
    assert cls("c").sku == "c"


def test_an_unused_class_has_the_defaults_and_the_fields_of_a_dataclass(base):
    module = new_module(base)
    del sys.modules[module.__name__]
    assert (module.Order.number, module.Order.at) == (0, None)
    number, lines, *_ = dataclasses.fields(module.Order)
    assert (number.type, number.default, number.metadata["betterproto"].number) == (int, 0, 1)
    assert (lines.type, lines.default_factory) == ("list[Line]", list)


def test_betterprotos_metadata_has_both_its_names(base):
    module = new_module(base)
    order = new_order(module)
    assert order._betterproto_meta.sorted_field_names == tuple(first_use.FIELDS)
    assert order._betterproto_meta is order._betterproto


def test_an_option_that_this_release_does_not_know_fails_at_the_import():
    with pytest.raises(TypeError, match="shiny"):
        generated.field(1, "int32", shiny=True)
