"""The dashboard in a project's ``urls.py``."""

import socket
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tests.django.logins import LOGIN, MIGRATE
from tests.django.project import Project
from tests.ports import reserved_port
from tests.waiting import HANG_S
from tests.web.test_browser import chromium, press

pytestmark = pytest.mark.slow

URLS = """
from django.contrib.auth.views import LoginView
from django.urls import include, path

urlpatterns = [path("sign-in/", LoginView.as_view()), path("events/", include("bothends.django.urls")),
               path("<tenant>/ops/", include("bothends.django.urls", namespace="of-tenant"))]
"""
HANDLERS = """
from bothends import Retry
from bothends.django import service
from shop.events import OrderPlaced

stock = service.consumer("stock", retry=Retry(attempts=1))

@stock.handle(OrderPlaced)
def reserve(order: OrderPlaced, ctx):
    raise ValueError("out of stock")
"""
USERS = (
    MIGRATE
    + """
from django.contrib.auth.models import Permission, User
for name, permission in [("anna", "operate_dashboard"), ("ben", "view_dashboard"), ("eve", "add_effect")]:
    User.objects.create_user(name, password="secret").user_permissions.add(Permission.objects.get(codename=permission))
with transaction.atomic():
    outbox.add(OrderPlaced("1"))
"""
)
CHECKS = """
import asyncio, gc, html, io, logging, os, re, threading
from urllib.parse import urlencode
from django.conf import settings
from django.contrib.auth.models import User
from django.core.management import call_command
from django.test import AsyncClient, Client, override_settings
from django.urls import reverse

logging.getLogger("django").setLevel(logging.CRITICAL)

def client(name, kind=Client):
    made = kind(enforce_csrf_checks=True)
    made.force_login(User.objects.get(username=name))
    made.cookies["csrftoken"] = "t" * 32
    return made

def act(by, what, token="t" * 32, site="same-origin", root="/events"):
    return by.post(f"{root}/consumer/{what}", urlencode({"consumer": "shop.stock", "csrfmiddlewaretoken": token}),
                   "application/x-www-form-urlencoded", headers={"Sec-Fetch-Site": site})

def audit():
    return [row["by"] for row in ben.get("/events/api/audit").json()["audit"]]

anna, ben, eve = map(client, ("anna", "ben", "eve"))
assert reverse("bothends:dashboard") == "/events/"
assert Client().get("/events/keys?a=1").url == "/sign-in/?next=/events/keys%3Fa%3D1"
assert act(Client(), "pause").url == "/sign-in/?next=/events/"
assert [one.get("/events/api/status").status_code for one in (Client(), eve, ben, anna)] == [302, 403, 200, 200]
assert [ben.get(path).status_code for path in ("/events", "/events/static/style.css", "/events/none")] == [301, 200, 404]

for middleware in (settings.MIDDLEWARE, [one for one in settings.MIDDLEWARE if "csrf" not in one]):
    with override_settings(MIDDLEWARE=middleware):
        refused = [act(client("anna"), "pause", ""), act(client("anna"), "pause", "x" * 32), act(client("ben"), "pause"),
                   act(client("anna"), "pause", site="cross-site"), act(client("eve"), "pause"),
                   client("anna").post("/events/api/consumer/pause", {"consumer": "shop.stock"}, "application/json")]
        assert [one.status_code for one in refused] == [403] * 6
assert audit() == []

seen, links, forms = set(), {"/events/"}, 0
while links - seen:
    seen.add(link := min(links - seen))
    assert (page := anna.get(link)).status_code == 200, link
    links |= {html.unescape(one) for one in re.findall('(?:href|src)="(/[^"]*)"', page.text)}
    found = re.findall('<form[^>]*method="post"[^>]*>(<input type="hidden" name="csrfmiddlewaretoken")?', page.text)
    assert all(found), link
    forms += len(found)
assert len(seen) > 15 and forms > 5, (seen, forms)

connections.settings["default"]["ATOMIC_REQUESTS"] = True
assert act(anna, "pause", root="/caf%C3%A9/ops").url.startswith("/caf%C3%A9/ops/consumer")
assert 'role="status"' in anna.get("/events/").text and 'role="status"' not in anna.get("/events/").text
assert asyncio.run(act(client("anna", AsyncClient), "resume")).url.startswith("/events/consumer")
assert anna.post("/events/api/consumer/pause", {"consumer": "shop.stock"}, "application/json",
                 headers={"X-CSRFToken": "t" * 32}).json()["changed"]
assert audit() == ["anna"] * 3

assert 'href="/site/events/keys"' in anna.get("/events/", SCRIPT_NAME="/site").text
with override_settings(FORCE_SCRIPT_NAME="/site/"):
    assert 'href="/site/events/keys"' in asyncio.run(client("ben", AsyncClient).get("/events/")).text
    assert Client().get("/events/keys").url == "/sign-in/?next=/site/events/keys"

def held():
    return set(threading.enumerate()), len(os.listdir("/dev/fd"))

gc.collect()
gc.disable()
before = held()
for page in ("", "consumers", "causes", "none") * 3:
    anna.get(f"/events/{page}")
assert held()[0] <= before[0] and held()[1] <= before[1], (before, held())
assert not [one for one in threading.enumerate() if one.name.startswith("bothends")]

call_command("makemigrations", "bothends", check=True, verbosity=0)
for everything in (False, True):
    call_command("dumpdata", use_base_manager=everything, stdout=io.StringIO())
print("done")
"""


def with_a_dead_letter(project):
    project.settings(LOGIN + 'BOTHENDS["BROKER"] = "embedded:///events.db"')
    project.write("urls.py", URLS)
    project.write("shop/handlers.py", HANDLERS)
    project.python(USERS)
    running = project.start("bothends", "run", "--create-topics")
    project.until(lambda: project.sql(f"select 1 from {project.table('dead_letters')}"))
    running.terminate()
    assert running.wait(2 * HANG_S) == 0


def test_the_dashboard_is_behind_djangos_login_and_leaves_nothing_open(project):
    with_a_dead_letter(project)
    assert project.python(CHECKS).endswith("done\n")


def test_without_djangos_login_the_app_loads_and_the_dashboard_says_what_it_needs(tmp_path):
    project = Project(tmp_path)
    project.settings('ROOT_URLCONF, ALLOWED_HOSTS = "urls", ["testserver"]')
    project.write("urls.py", 'from django.urls import *\nurlpatterns = [path("", include("bothends.django.urls"))]')
    said = project.python(MIGRATE + 'from django.test import Client\nClient().get("/")', status=1)
    assert "ConfigError: the dashboard needs Django's login" in said.splitlines()[-1]


@pytest.mark.needs("chromium")
def test_an_operator_signs_in_and_discards_in_a_browser_under_runserver(tmp_path):
    with closing(Project(tmp_path)) as project, reserved_port() as port, chromium() as browser:
        with_a_dead_letter(project)
        project.start("runserver", "--noreload", f"127.0.0.1:{port}")
        project.until(lambda: listens(port))
        page, complaints = browser.new_page(base_url=f"http://127.0.0.1:{port}"), []
        page.set_default_timeout(HANG_S * 1000)
        page.goto("/events/")
        page.get_by_label("Username").fill("anna")
        page.get_by_label("Password").fill("secret")
        page.on("console", lambda said: complaints.append((said.text, said.location["url"])))
        with page.expect_response(lambda response: "hx-request" in response.request.headers) as renewal:
            press(page, "Sign in")
        assert renewal.value.status == 200
        page.goto("/events/dead-letters/shop/1")
        page.get_by_text("Discard…").click()
        page.locator("form[action$=discard] [name=reason]").fill("ordered again")
        page.locator("form[action$=discard] button").click()
        expect(page.get_by_role("status")).to_be_visible()
        press(page, "Audit")
        expect(page.locator("#live")).to_contain_text("anna")
        assert [one for one in complaints if not one[1].endswith("favicon.ico")] == []


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
