"""URLs and environment variables."""

from __future__ import annotations

import traceback
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from orbit_lite.errors import ConfigurationError
from orbit_lite.etcd import Etcd, EtcdConfig


@pytest.mark.parametrize(
    ("url", "environ", "means"),
    [
        (None, {}, "etcd://127.0.0.1:2379"),
        ("etcd://a,b:1,[::1]", {"ETCD_ENDPOINTS": "c"}, "etcd://a:2379,b:1,[::1]:2379"),
        ("etcds://me:p@ss/word@a/shop", {}, "etcds://a:2379/shop"),
        ("etcd://a?cacert=/ca.pem", {}, "etcds://a:2379"),
        ("etcds://me:pw@a?cacert=/run/credentials/orbit@1.service/ca.pem", {}, "etcds://a:2379"),
        ("etcd://a", {"ETCD_TLS_CA_FILE": "/ca.pem"}, "etcds://a:2379"),
        (None, {"ETCDCTL_ENDPOINTS": "https://a:1, https://b:2"}, "etcds://a:1,b:2"),
        (None, {"ETCD_ENDPOINTS": "etcd://a,b", "ETCDCTL_ENDPOINTS": "c"}, "etcd://a:2379,b:2379"),
        ("etcd:///shop", {"ETCD_ENDPOINTS": "http://a:1"}, "etcd://a:1/shop"),
    ],
)
def test_endpoints(url: str | None, environ: dict[str, str], means: str) -> None:
    assert EtcdConfig.parse(url, environ).url == means


def test_the_url_wins_and_the_environment_completes_it(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("p:w\n")
    for url, environ in [
        ("etcd://me:p%3Aw@a", {"ETCD_USERNAME": "other", "ETCD_PASSWORD": "other"}),
        ("etcd://me@a", {"ETCD_PASSWORD_FILE": str(tmp_path / "password")}),
        ("etcd://a", {"ETCD_USERNAME": "me", "ETCD_PASSWORD": "p:w"}),
        ("etcd://a", {"ETCDCTL_USER": "me:p:w"}),
    ]:
        config = EtcdConfig.parse(url, environ)
        assert (config.user, config.password) == ("me", "p:w")


@pytest.mark.parametrize(
    "url",
    ["etcd://a,", "etcd://a?ca=x", "etcd://a?key=x", "etcd://me@a", "etcds://a?cacert=/none", "https://a,http://b"],
)
def test_a_mistake_is_reported_before_the_first_call(url: str) -> None:
    with pytest.raises(ConfigurationError):
        Etcd(EtcdConfig.parse(url, {}))


@given(st.sampled_from(["etcd://", "http://", "etcd:/", ""]), st.text("@:/?#,%1a"), st.text("@:/?#,[1a"))
@example("etcd://", "1/", "a")
def test_the_password_appears_nowhere(scheme: str, noise: str, rest: str) -> None:
    url = f"{scheme}me:{noise}hunter2{noise}@{rest}"
    try:
        config = EtcdConfig.parse(url, {})
        shown = f"{config} {config.url}"
    except ConfigurationError:
        shown = traceback.format_exc()
    assert "hunter2" not in shown


@pytest.mark.parametrize(
    "url", ["etcd://a/shop", "etcds://me:hunter2@a,b/shop/", "etcd://a:1/shop,b:2", "etcd:///shop"]
)
def test_the_client_refuses_a_path_wherever_its_url_comes_from(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for given_url in url, EtcdConfig.parse(url, {}):
        with pytest.raises(ConfigurationError, match="has a path") as caught:
            Etcd(given_url)
        assert "hunter2" not in str(caught.value)
    monkeypatch.setenv("ETCD_ENDPOINTS", "etcd://a/shop")
    with pytest.raises(ConfigurationError, match="has a path"):
        Etcd()


async def test_a_final_slash_is_no_path() -> None:
    async with Etcd("etcd://a:1/") as etcd:
        assert etcd.endpoint == "http://a:1"
