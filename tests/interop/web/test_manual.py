"""The guide "Browsers, curl and HTTP/1.1" and its example, with the steps that tests/docs leaves out."""

import json
import os
import shutil

import pytest

from tests.docs.pages import follow
from tests.docs.reader import STAND_INS, reader  # noqa: F401  (a fixture)
from tests.interop.web.programs import EXAMPLE, HERE, ROOT, generate, run_python, serving

httpx = pytest.importorskip("httpx")

TEA = {"name": "tea", "cents": 450}


def pip(words):
    """Download as the page says, but install nothing."""
    return words if words[1] == "download" else ["true"]


def npm(words):
    """Check that the packages are installed already."""
    assert set(words[2:]) <= json.loads((HERE / "package.json").read_text(encoding="utf-8"))["dependencies"].keys()
    return ["true"]


def get_tea(port, **headers):
    url = f"http://127.0.0.1:{port}/shop.Shop/Get"
    return httpx.post(url, json={"name": "tea"}, headers=headers, timeout=120, trust_env=False).json()


def test_the_guide_leads_from_a_proto_file_to_calls_from_chromium(
    request, monkeypatch, tmp_path, *, browser, node_modules, wheels
):
    (tmp_path / "node_modules").symlink_to(node_modules)
    (tmp_path / "orbit-lite").symlink_to(ROOT)
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", wheels.as_uri())
    monkeypatch.setenv("npm_config_offline", "true")
    monkeypatch.setitem(STAND_INS, "pip", pip)
    monkeypatch.setitem(STAND_INS, "npm", npm)
    monkeypatch.delitem(STAND_INS, "npx")
    follow(ROOT / "docs/grpc/web.md", request.getfixturevalue("reader"), request)

    with serving("uvicorn", "webshop:app", tmp_path) as port:
        for page in ("javascript", "python"):
            browser.open(f"http://127.0.0.1:{port}/{page}.html")
            browser.wait("document.body.textContent.includes('teapot')")
            assert browser.run("document.body.textContent") == "tea costs 450 cents. teapot costs 2900 cents. "

    with serving("uvicorn", "guarded:app", tmp_path, SHOP_TOKEN="secret") as port:
        assert get_tea(port)["code"] == "unauthenticated"
        assert get_tea(port, authorization="Bearer secret") == TEA


def test_the_example_paints_a_stream_and_cancels_it_on_a_click(tmp_path, browser, node_modules, wheels):
    (tmp_path / "node_modules").symlink_to(node_modules)
    generate(tmp_path, EXAMPLE / "fractal.proto")
    served = shutil.copytree(wheels, tmp_path / "packed/wheels", ignore=shutil.ignore_patterns("micropip-*"))
    run_python(tmp_path, ROOT / "scripts/network_wheel.py", served)
    served.with_suffix(".txt").write_text("\n".join(os.listdir(served)), encoding="utf-8")
    shutil.make_archive(tmp_path / "packed/classes", "zip", tmp_path, "fractal_proto")
    statuses = "[...document.querySelectorAll('#calls b')].map(status => status.className)"
    last_row = "document.querySelector('canvas').getContext('2d').getImageData(0, 479, 720, 1).data"
    browser.problems.clear()
    browser.resize(390, 800)

    with serving("uvicorn", "server:app", tmp_path, PYTHONPATH=str(EXAMPLE)) as port:
        browser.open(f"http://127.0.0.1:{port}/")
        # In one step, so that the stream cannot end before the click.
        browser.wait(f"{statuses}.length == 2 && !document.querySelector('canvas').click()")
        browser.wait(f"{statuses}.length == 3 && !{statuses}.includes('running')")

    assert browser.run(statuses) == ["OK", "CANCELLED", "OK"]
    assert browser.run(f"new Set({last_row}).size") > 10
    assert browser.run("document.documentElement.scrollWidth") <= 390, "a phone has to scroll to the side"
    assert browser.problems == []
