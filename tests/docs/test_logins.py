"""The recipes of docs/grpc/web.md for Starlette and Django, under uvicorn and with the login pages that users add."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests import needs
from tests.interop.web.conftest import ROOT, run_python, serving

httpx = pytest.importorskip("httpx")

pytestmark = [pytest.mark.slow, needs.shell]

TEA = {"name": "tea", "cents": 450}
STRANGER = {"code": "unauthenticated", "message": "log in first"}

STARLETTE_SITE = """
from contextlib import asynccontextmanager
from starlette.authentication import AuthCredentials, SimpleUser
from starlette.middleware.authentication import AuthenticationMiddleware
from starlette.responses import Response
from members import *
from orbit_lite.rpc import current_call
from service import Item

def log_in(request):
    request.session["user"] = "Ada"
    return Response()

class Backend:
    async def authenticate(self, request):
        return AuthCredentials(), SimpleUser("Grace")

@asynccontextmanager
async def lifespan(app):
    yield {"cents": 7}

async def get(self, query):
    request = HTTPConnection(current_call().asgi_scope)
    return Item(name=f"{request.session['user']} {request.user.username}", cents=request.state.cents)

Shop.get = get
app.router.lifespan_context = lifespan
app.add_middleware(AuthenticationMiddleware, backend=Backend())
app.add_route("/login", log_in)
"""
DJANGO_SETTINGS = """
SECRET_KEY = "x"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "mysite.urls"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
DATABASES = dict(
    default=dict(ENGINE="django.db.backends.postgresql", NAME="logins", USER="postgres", HOST="127.0.0.1", PORT={port})
)
"""
DJANGO_URLS = """
from threading import Barrier
from django.contrib.auth import login
from django.contrib.auth.models import User
from django.db.backends.signals import connection_created
from django.http import HttpResponse
from django.urls import path

def log_in(request):
    login(request, User.objects.create_user("Ada"))
    return HttpResponse()

def pair_up(request):
    barrier = Barrier(2, timeout=60)
    connection_created.connect(lambda **_: barrier.wait(), weak=False)
    return HttpResponse()

urlpatterns = [path("login", log_in), path("pair-up", pair_up)]
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    pytest.importorskip("grpc_tools")
    folder = tmp_path_factory.mktemp("project")
    page = (ROOT / "docs/grpc/web.md").read_text("utf-8")
    for name, code in re.findall(r"^```\w+ (\S+)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL):
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(code, "utf-8")
    run_python(folder, "-m", "orbit_lite", "generate", "-o", "shop_proto", "shop.proto")
    return folder


@contextmanager
def logged_in(application, project):
    """Serve an application, check that it refuses a stranger, and yield a client that has logged in."""
    with (
        serving("uvicorn", application, project, SECRET_KEY="x") as port,
        httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=120, trust_env=False) as client,
    ):
        assert get_tea(client) == STRANGER
        assert get_tea(client, cookie="session=invented; sessionid=invented") == STRANGER
        client.get("/login").raise_for_status()
        yield client


def get_tea(client, **headers):
    return client.post("/rpc/shop.Shop/Get", json={"name": "tea"}, headers=headers).json()


def test_starlette_gives_a_call_its_session_its_user_and_the_state_of_the_lifespan(project):
    pytest.importorskip("starlette.middleware.sessions")
    (project / "whole_site.py").write_text(STARLETTE_SITE, "utf-8")
    with logged_in("whole_site:app", project) as client:
        assert get_tea(client) == {"name": "Ada Grace", "cents": 7}


def test_calls_beside_django_need_a_login_outlive_a_restart_of_the_database_and_overlap(project, postgres):
    pytest.importorskip("django")
    pytest.importorskip("psycopg")
    postgres.sql("create database logins")
    (project / "mysite/settings.py").write_text(DJANGO_SETTINGS.format(port=postgres.port), "utf-8")
    (project / "mysite/urls.py").write_text(DJANGO_URLS, "utf-8")
    run_python(project, "-m", "django", "migrate", "--settings=mysite.settings")
    with logged_in("mysite.asgi:application", project) as client:
        assert get_tea(client) == TEA

        postgres.kill()
        try:
            assert get_tea(client)["code"] == "unknown"
        finally:
            postgres.start()
        assert get_tea(client) == TEA

        client.get("/pair-up").raise_for_status()  # now a call's query waits for the query of a second call
        with ThreadPoolExecutor(2) as threads:
            assert list(threads.map(get_tea, [client, client])) == [TEA, TEA]
