"""``Idempotency-Key`` for Django's views. Each script makes many checks, since starting Django takes most of the time."""

import pytest

from tests.django.logins import LOGIN, MIGRATE
from tests.django.project import Project
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

URLS = """
import io, threading
from django.contrib.auth.mixins import PermissionRequiredMixin
from django.db import IntegrityError, transaction
from django.http import FileResponse, HttpResponse, JsonResponse
from django.template.response import TemplateResponse
from django.urls import path
from django.utils.decorators import method_decorator
from django.views import View
from bothends.django import outbox
from bothends.django.views import idempotent
from shop.events import OrderPlaced
from shop.models import Effect

entered, leave = threading.Event(), threading.Event()

def pay(request, how):
    made = Effect.objects.create(name=how)
    if request.method == "POST":
        outbox.add(OrderPlaced(how))
    if how == "raise":
        raise ZeroDivisionError
    if how == "swallow":
        try:
            Effect.objects.create(pk=made.pk)
        except IntegrityError:
            pass
    if how == "undo":
        transaction.set_rollback(True)
    if how == "slow":
        entered.set()
        leave.wait()
    if how.startswith("template"):
        make = (lambda: 1 / 0) if how == "template-fails" else lambda: Effect.objects.create(name="rendered").pk
        return TemplateResponse(request, "made.html", {"make": make})
    if how.startswith("bytes"):
        return FileResponse(io.BytesIO(b"x" * int(how[5:])))
    if how == "upload":
        return HttpResponse(request.FILES["file"].read())
    response = JsonResponse({"id": made.pk}, status=402 if how == "decline" else 201, headers={"Location": "/made"})
    response.set_cookie("once", "1")
    return response

@method_decorator(idempotent(), name="post")
class Guarded(PermissionRequiredMixin, View):
    permission_required = "shop.add_effect"
    def post(self, request):
        return pay(request, "class")

@method_decorator(idempotent(), name="dispatch")
class Awaiting(View):
    async def post(self, request):
        return HttpResponse()

urlpatterns = [
    path("pay/<how>", idempotent(request_max_bytes=2000)(pay)), path("twice/<how>", idempotent()(idempotent()(pay))),
    path("open/<how>", idempotent(caller=lambda request: request.headers.get("client"), required=False)(pay)),
    path("class", Guarded.as_view()), path("async", Awaiting.as_view())]
"""
HELP = (
    MIGRATE
    + """
import asyncio, io, logging, sys, urls
from contextlib import contextmanager
from unittest import TestCase
from django.contrib.auth.models import Permission, User
from django.test import AsyncClient, Client
from bothends.errors import *

logging.disable()
raises = TestCase().assertRaisesRegex

def client(name, kind=Client, **options):
    made = kind(**options)
    made.force_login(User.objects.get_or_create(username=name)[0])
    return made

anna = client("anna")

def post(path, key="k", body='{"a": 1, "b": 2}', by=anna, **headers):
    return by.post(path, body, "application/json", headers=headers | ({} if key is None else {"Idempotency-Key": key}))

@contextmanager
def writes(effects, events=None):
    def count():
        with connection.cursor() as cursor:
            cursor.execute(f"select count(*) from bothends{'_' if connection.vendor == 'sqlite' else '.'}outbox")
            return Effect.objects.count(), cursor.fetchone()[0]
    before = count()
    yield
    assert count() == (before[0] + effects, before[1] + (effects if events is None else events)), (before, count())
"""
)
ANSWERS = """
for atomic in (False, True):
    connections.settings["default"]["ATOMIC_REQUESTS"] = atomic
    key = f"key-{atomic}"
    with writes(1):
        first, again = post("/pay/card", key), post("/pay/card", f'"{key}"', '{"b":2,"a":1}')
        assert (first.status_code, again.status_code, first.content) == (201, 201, again.content)
        assert "Idempotent-Replayed" not in first and again["Idempotent-Replayed"] == "true"
        assert (again.url, again["Content-Type"]) == ("/made", "application/json")
        assert "once" in first.cookies and "once" not in again.cookies
    with writes(0):
        refused = [post("/pay/card", key, "{}"), post("/pay/card?x=1", key), post("/pay/card", None), post("/pay/card", ""),
                   post("/pay/card", "k" * 256), post("/pay/card", "new", "x" * 2001)]
        assert [one.status_code for one in refused] == [422, 422, 400, 400, 400, 413]
        assert all(one["Content-Type"] == "application/problem+json" and one.json()["detail"] for one in refused)
        assert post("/pay/card", key, by=Client()).status_code == 403
        for _ in range(2):
            assert (declined := post("/pay/decline", key)).status_code == 402 and "Idempotent-Replayed" not in declined
        for path, error, text in [
                ("/pay/raise", ZeroDivisionError, ""), ("/pay/template-fails", ZeroDivisionError, ""),
                ("/pay/swallow", HandlerEndedTransaction, "nothing was saved"), ("/pay/undo", HandlerEndedTransaction, "201"),
                ("/pay/bytes700001", InvalidEvent, "700000"), ("/twice/card", ConfigError, "once for each view"),
                ("/async", RuntimeError if atomic else ConfigError, "async"),
                ("/open/card", ConfigError, "caller must be")] * 2:
            with raises(error, text):
                post(path, key)
    with writes(3):
        post("/pay/card", key, by=client("ben")), post("/pay/other", key), post("/pay/card", key + "2", "x" * 2000)
    with writes(2, events=1):
        assert post("/pay/template", key).content == post("/pay/template", key).content != b""
    with writes(1):
        assert [post("/pay/bytes700000", key).getvalue() for _ in range(2)] == [b"x" * 700_000] * 2
    with writes(3):
        assert [post("/open/card", one, by=Client(), client="c").status_code for one in (None, None, key, key)] == [201] * 4
    with writes(2, events=0):
        anna.get("/pay/card"), anna.get("/pay/card")
    with writes(1):
        allowed = User.objects.get(username="anna").user_permissions
        allowed.add(Permission.objects.get(codename="add_effect"))
        assert post("/class", key).json() == post("/class", key).json()
        allowed.clear()
        assert post("/class", key).status_code == 403
"""
UPLOADS = """
for checks in (False, True):  # the CSRF check reads the form, and Django then has no body
    browser = client("anna", enforce_csrf_checks=checks)
    browser.cookies["csrftoken"] = "t" * 32
    def upload(content):
        form = {"csrfmiddlewaretoken": "t" * 32, "file": io.BytesIO(content)}
        return browser.post("/pay/upload", form, headers={"Idempotency-Key": str(checks)})
    with writes(1):
        assert upload(b"one").content == upload(b"one").content == b"one"
        assert (upload(b"two").status_code, upload(b"x" * 2001).status_code) == (422, 413)
with writes(0):
    assert post("/pay/card", "no token", by=browser).status_code == 403
with writes(1):
    first = post("/pay/card?to=%C3%A9", "both")
    again = asyncio.run(post("/pay/card?to=%C3%A9", "both", by=client("anna", AsyncClient)))
    assert (again.content, again["Idempotent-Replayed"]) == (first.content, "true")
connections.settings["default"]["ATOMIC_REQUESTS"] = False
with raises(ConfigError, "async"):
    asyncio.run(post("/async", by=client("anna", AsyncClient)))
for wrong, text in [(urls.Awaiting.as_view(), "async"), (urls.Awaiting.post, "async"), (urls.Guarded, "is a class")]:
    with raises(ConfigError, text):
        urls.idempotent()(wrong)
with raises(ConfigError, "method_decorator"):
    urls.idempotent()(urls.Guarded.post)(urls.Guarded(), None)
assert not {"starlette", "fastapi"} & sys.modules.keys()
"""
AT_ONCE = f"""
from concurrent.futures import ThreadPoolExecutor

def slow(by):
    try:
        return post("/pay/slow", by=by)
    finally:
        connections.close_all()

with writes(1), ThreadPoolExecutor() as pool:
    clients = [client("anna"), client("anna")]
    first = pool.submit(slow, clients[0])
    try:
        assert urls.entered.wait({HANG_S})
        second = pool.submit(slow, clients[1])
        if connection.vendor == "postgresql":  # on SQLite it waits
            assert (second.result({HANG_S}).status_code, second.result()["Retry-After"]) == (409, "1")
    finally:
        urls.leave.set()
    answer = first.result({HANG_S})  # until then a retry gets 409
    retry = second.result({HANG_S}) if connection.vendor == "sqlite" else post("/pay/slow")
    assert (retry.status_code, retry.content) == (201, answer.content)
"""
FASTAPI = """
from contextlib import closing
from fastapi import Depends, FastAPI
from fastapi.testclient import TestClient
from bothends.endpoints import http
import sqlite3

@contextmanager
def begin():
    with closing(sqlite3.connect("db.sqlite3", check_same_thread=False)) as own, own:
        yield own

api = FastAPI()
api.add_middleware(http.IdempotencyMiddleware, service=service, begin=begin)
api.post("/open/card", dependencies=[Depends(http.idempotent(caller=lambda: "c"))])(lambda: {"by": "fastapi"})
with TestClient(api) as other, writes(1):
    def ask(key):
        return other.post("/open/card?x=1", json={"a": 1, "b": 2}, headers={"Idempotency-Key": key})
    assert ask("one").json() == post("/open/card?x=1", "one", client="c").json() == {"by": "fastapi"}
    assert post("/open/card?x=1", "two", client="c").json() == ask("two").json() != {"by": "fastapi"}
"""


def test_a_view_runs_once_for_each_key(project):
    project.settings(LOGIN)
    project.write("urls.py", URLS)
    assert project.python(HELP + ANSWERS + UPLOADS + AT_ONCE + "print('done')").endswith("done\n")


def test_django_and_fastapi_replay_each_others_answers(tmp_path):
    project = Project(tmp_path)
    project.settings(LOGIN)
    project.write("urls.py", URLS)
    assert project.python(HELP + FASTAPI + "print('done')").endswith("done\n")
