"""Lazy imports change nothing: not what a node or Django finds, and not how the library and generated code work."""

import os
import sys

import pytest

from orbit_lite.cli.main import main
from orbit_lite.errors import ConfigurationError
from orbit_lite.node.setup import load_actors
from tests import needs
from tests.helpers.programs import run_python
from tests.laws.styles.styles import restyled

pytestmark = pytest.mark.skipif(sys.version_info < (3, 15), reason="this Python has no lazy imports")

STOCK = """
from orbit_lite import actor

@actor("Stock")
class Stock: ...
"""
GROUP = "from orbit_lite import Jobs\njobs = Jobs('shop')"
MAIL = """
from styled_group import jobs

@jobs.job
async def mail() -> None: ...
"""


def run(folder, *arguments, mode="all"):
    variables = os.environ | {"PYTHON_LAZY_IMPORTS": mode}
    done = run_python(*arguments, cwd=folder, env=variables)
    return done.stdout.strip()


def test_a_node_finds_actors_and_the_jobs_of_a_group_behind_lazy_imports(load):
    shop = "from styled_stock import Stock\nfrom styled_group import jobs\nimport styled_all"
    load(
        "lazy",
        styled_shop=shop,
        styled_stock=STOCK,
        styled_group=GROUP,
        styled_all="import styled_mail",
        styled_mail=MAIL,
    )
    names = [cls.__name__ for cls in load_actors("styled_shop")]
    assert "Stock" in names
    assert any("mail" in name for name in names)


def test_a_package_that_is_not_installed_is_skipped_and_other_libraries_stay_unloaded(load):
    shop = "from no_such.package import Thing\nimport no_such_module\nfrom styled_stock import Stock"
    load("lazy", styled_shop=shop, styled_stock=f"import this\n{STOCK}")
    assert [cls.__name__ for cls in load_actors("styled_shop")] == ["Stock"]
    assert "this" not in sys.modules


@pytest.mark.slow
@pytest.mark.parametrize("failure", ["1 / 0", "__import__('a_missing_dependency')"])
def test_a_lazy_import_that_fails_stops_the_start(failure, tmp_path):
    (tmp_path / "shop.py").write_text(f"lazy from broken import Order\n{STOCK}", encoding="utf-8")
    (tmp_path / "broken.py").write_text(failure, encoding="utf-8")
    arguments = ["-m", "orbit_lite", "serve", "--dev-mode", "--actors", "shop", "--grpc-port", "0"]
    done = run_python(*arguments, status=None, cwd=tmp_path, timeout=120)
    assert done.returncode != 0
    assert "broken.py, line 1" in " ".join(done.stderr.split())


DJANGO = """
import django
from django.conf import settings

settings.configure(INSTALLED_APPS=["app"], ROOT_URLCONF="app.urls")
django.setup()
from orbit_lite.django.discovery import declared_tasks
from orbit_lite.django.groups import declared_groups

print(*sorted(task.module_path for task in declared_tasks()), *declared_groups())
"""
TASK = """
from typing import TYPE_CHECKING
from django.tasks import task

if TYPE_CHECKING:
    from collections.abc import Sequence

@task
def send(to: Sequence[str]) -> None: ...
"""


@pytest.mark.slow
@needs.django_tasks
@pytest.mark.parametrize(("style", "mode"), [("lazy", "normal"), ("unquoted", "all")])
def test_django_finds_tasks_and_jobs_behind_lazy_imports(style, mode, tmp_path):
    (tmp_path / "app").mkdir()
    modules = {
        "__init__": "",
        "tasks": "from .mail import send\nfrom .group import jobs",
        "group": f"{GROUP}\n@jobs.job\ndef one() -> None: ...",
        "urls": "from . import views",
        "views": "from .letters import send",
        "mail": TASK,
        "letters": TASK,
    }
    for name, source in modules.items():
        (tmp_path / "app" / f"{name}.py").write_text(restyled(source, style), encoding="utf-8")
    assert run(tmp_path, "-c", DJANGO, mode=mode) == "app.letters.send app.mail.send app.tasks:jobs"


ECHO = """
from concurrent.futures import ThreadPoolExecutor
import grpc

echo = {"Say": grpc.unary_unary_rpc_method_handler(lambda request, context: request)}
server = grpc.server(ThreadPoolExecutor(1), handlers=[grpc.method_handlers_generic_handler("demo.Echo", echo)])
port = server.add_insecure_port("127.0.0.1:0")
server.start()
with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
    print(channel.unary_unary("/demo.Echo/Say")(b"hello").decode())
server.stop(None)
"""


@pytest.mark.slow
def test_the_drop_in_makes_a_call_where_all_imports_are_lazy(tmp_path):
    (tmp_path / "echo.py").write_text(ECHO, encoding="utf-8")
    assert run(tmp_path, "-m", "orbit_lite.grpcio", "echo.py") == "hello"


def test_the_programs_own_filter_still_decides_about_its_imports(tmp_path):
    program = """
import sys
sys.set_lazy_imports_filter(lambda importer, name, names: name != "wave")
import orbit_lite
orbit_lite.OrbitError
import wave, this
print("wave" in sys.modules, "this" in sys.modules)
"""
    assert run(tmp_path, "-c", program) == "True False"


ORDER = """syntax = "proto3"; package orders; import "google/protobuf/any.proto"; import "stock.proto";
message Order { google.protobuf.Any extra = 1; }
message Line { stock.Item item = 1; }"""


@pytest.mark.slow
def test_generated_code_knows_the_messages_of_the_packages_that_it_imports(tmp_path, monkeypatch):
    pytest.importorskip("grpc_tools")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "stock.proto").write_text(
        'syntax = "proto3"; package stock; message Item { string name = 1; }', "utf-8"
    )
    (tmp_path / "orders.proto").write_text(ORDER, "utf-8")
    assert not main(["generate", "-o", "made", "orders.proto"])
    program = """
from made.orders import Order
print(Order().from_json('{"extra": {"@type": "type.googleapis.com/stock.Item", "name": "tea"}}').extra.value)
"""
    assert run(tmp_path, "-c", program) == run(tmp_path, "-c", program, mode="normal") == r"b'\n\x03tea'"


def save(folder, sources):
    for name, source in sources.items():
        path = folder / f"{name}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(source, encoding="utf-8")


LOAD = "from orbit_lite.node.setup import load_actors\nnames = [cls.__name__ for cls in load_actors({!r})]\n"


@pytest.mark.slow
@pytest.mark.parametrize("module", ["shop", "post"])
def test_a_function_that_has_its_modules_name_stays_a_function(module, tmp_path):
    sources = {
        "shop": f"import post\n{STOCK}",
        "post/__init__": f"lazy from .mail import SENDER, mail\n{STOCK}",
        "post/mail": "SENDER = 'ann'\ndef mail(): return 'sent'",
    }
    save(tmp_path, sources)
    assert run(tmp_path, "-c", f"{LOAD.format(module)}import post\nprint(post.mail())", mode="normal") == "sent"


@pytest.mark.slow
def test_a_node_finds_jobs_in_a_folder_without_an_init_file(tmp_path):
    sources = {
        "shop": f"import views\nfrom styled_group import jobs\n{STOCK}",
        "styled_group": GROUP,
        "views": "lazy import post.mail",
        "post/mail": MAIL,
    }
    save(tmp_path, sources)
    assert "mail" in run(tmp_path, "-c", f"{LOAD.format('shop')}print(*names)", mode="normal").split()


def test_the_error_of_a_lazy_import_has_its_cause_and_says_what_to_do(load):
    load("lazy", styled_shop=f"from styled_s3 import upload\n{STOCK}", styled_s3="raise RuntimeError('no bucket')")
    with pytest.raises(ConfigurationError, match=r"RuntimeError: no bucket.*move it into the function"):
        load_actors("styled_shop")
