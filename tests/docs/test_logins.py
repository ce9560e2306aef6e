"""The recipes of docs/grpc/web.md for Starlette and Django, under uvicorn and with the login pages that users add."""

import asyncio
import random
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from orbit_lite.rpc import Channel
from tests import needs
from tests.interop.web.programs import ROOT, run_python, serving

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
BANK_SETTINGS = """
DATABASES["default"].update(NAME="bank", OPTIONS={"pool": {"min_size": 4, "max_size": 4}})
"""
BANK_URLS = """
from django.conf import settings
from django.db import connection
from django.http import JsonResponse

def state(request):
    from mysite.asgi import rpc
    return JsonResponse({"calls": rpc.in_flight, "free": connection.pool.get_stats()["pool_available"]})

def rotate_key(request):
    settings.SECRET_KEY_FALLBACKS = [settings.SECRET_KEY]
    settings.SECRET_KEY = "y"
    return HttpResponse()

urlpatterns += [path("state", state), path("rotate-key", rotate_key)]
"""
BANK = """
import asyncio, time
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from orbit_lite.rpc import current_call, in_thread
from shop_proto.shop import Item, ShopBase

def book(account, cents):
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO bookings VALUES (%s, %s)", [account, cents])

@transaction.atomic
def transfer(kind):
    book(kind, -30)
    time.sleep(0.05)
    book(kind, 30)
    if current_call().served()._is_abandoned:
        book(f"left {kind}", 0)

class Shop(ShopBase):
    @in_thread
    def get(self, query):
        transfer("thread")
        return Item(name="tea", cents=450)

    async def search(self, query):
        try:
            await sync_to_async(transfer)("async")
            yield Item()
        finally:
            await asyncio.sleep(0.01)
            await sync_to_async(book)("audit", 0)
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


async def leave_at_random(client, callers):
    """Let callers of both methods leave, at moments within the time that a call takes."""
    moments = random.Random(0)
    cookie = {"cookie": f"sessionid={client.cookies['sessionid']}"}
    at_once = asyncio.Semaphore(10)

    async def call(method, patience):
        async with at_once:
            with suppress(TimeoutError):
                await asyncio.wait_for(channel.unary_unary(f"/shop.Shop/{method}", b"", bytes), patience)

    async with Channel.from_url(f"grpc-web+{client.base_url}/rpc", metadata=cookie) as channel:
        began = time.monotonic()
        await asyncio.gather(*[call(method, None) for method in ["Get", "Search"] * 5])
        longest = time.monotonic() - began
        methods = ["Get", "Search"] * (callers // 2)
        await asyncio.gather(*[call(method, moments.uniform(0, longest)) for method in methods])


def test_djangos_pool_outlives_callers_that_leave_and_a_login_outlives_a_new_key(project, postgres, tmp_path):
    pytest.importorskip("django")
    pytest.importorskip("psycopg_pool")
    psycopg = pytest.importorskip("psycopg")
    site = shutil.copytree(project, tmp_path / "site")
    (site / "mysite/settings.py").write_text(DJANGO_SETTINGS.format(port=postgres.port) + BANK_SETTINGS, "utf-8")
    (site / "mysite/urls.py").write_text(DJANGO_URLS + BANK_URLS, "utf-8")
    (site / "service.py").write_text(BANK, "utf-8")
    postgres.sql("create database bank")
    run_python(site, "-m", "django", "migrate", "--settings=mysite.settings")
    with (
        psycopg.connect(postgres.url, dbname="bank", autocommit=True) as bank,
        logged_in("mysite.asgi:application", site) as client,
    ):
        bank.execute("CREATE TABLE bookings (account text, cents integer)")
        asyncio.run(leave_at_random(client, 200))
        until = time.monotonic() + 60
        while (state := client.get("/state").json()) != {"calls": 0, "free": 4}:
            assert time.monotonic() < until, state
            time.sleep(0.1)
        balances = dict(bank.execute("SELECT account, sum(cents) FROM bookings GROUP BY account"))
        assert balances == dict.fromkeys(["thread", "async", "left thread", "left async", "audit"], 0)

        client.get("/rotate-key").raise_for_status()
        assert [get_tea(client), get_tea(client)] == [TEA, TEA]
