"""The advice for a file of Google's that protoc misses."""

import re
from pathlib import Path

import pytest

from orbit_lite.cli.generator import protoc
from orbit_lite.errors import ParseError

pytest.importorskip("grpc_tools")


def error_of_importing(name, folder):
    (folder / "shop.proto").write_text(f'syntax = "proto3"; package shop; import "{name}";', encoding="utf-8")
    with pytest.raises(ParseError) as caught:
        protoc.generate(["shop.proto"], include=[folder])
    return caught.value.message


@pytest.mark.parametrize("name", ["google/api/http.proto", "google/rpc/status.proto"])
def test_the_advised_options_find_the_file(name, tmp_path):
    pytest.importorskip("google.rpc")
    error = error_of_importing(name, tmp_path)
    assert "googleapis-common-protos" in error
    assert "pip install" not in error
    include = list(map(Path, re.findall('-I "(.*?)"', error)))
    assert Path(name).with_name("__init__.py") in protoc.generate(["shop.proto"], include=include).files


def test_only_a_file_of_that_package_gets_the_advice_to_install_it(tmp_path):
    assert "pip install googleapis-common-protos" in error_of_importing("google/api/absent.proto", tmp_path)
    assert "googleapis" not in error_of_importing("shop/absent.proto", tmp_path)
