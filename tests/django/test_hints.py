"""In a Django project, each hint names a command as it is typed there."""

import re
import secrets
import shlex
from functools import partial
from importlib.resources import files

import pytest
import typer

from bothends.cli.commands import build
from bothends.cli.output import copyable, with_app
from bothends.django.conf import for_manage_py
from bothends.stores.schema import grants
from tests.django.logins import LOGIN, MIGRATE
from tests.django.project import Project
from tests.django.test_dashboard import HANDLERS, URLS

pytestmark = pytest.mark.slow

BARE = re.compile(r"(?<!manage\.py )bothends (dead|relay|work|schema|status)|schema apply|--app")
SIGN_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.create_superuser("anna"))
"""
WITHOUT_TABLES = """
from django.core.management import call_command, execute_from_command_line

def manage(*arguments):
    try:
        execute_from_command_line(["manage.py", "bothends", *arguments])
    except SystemExit as ended:
        print("status", ended.code)

try:
    with transaction.atomic():
        outbox.add(OrderPlaced("1"))
except Exception as error:
    print(*error.__notes__)
try:
    call_command("check", deploy=True, databases=["default"], tags=["bothends"])
except Exception as error:
    print(error)
for arguments in (["status"], ["dead", "list"], ["dead", "lst"], ["schema", "status"], ["health", "--json"], ["doctor"]):
    manage(*arguments)
"""
WITH_A_DEAD_LETTER = """
from unittest import mock
from django.core.management import call_command
with transaction.atomic():
    outbox.add(OrderPlaced("2"))
for page in ("", "outbox", "consumers", "consumer?consumer=shop.stock", "api/health", "message?q=none", "dead-letters/shop/7"):
    print(client.get(f"/events/{page}").text)
with mock.patch("sys.stdout.isatty", return_value=True):
    for arguments in (["list"], ["list", "--group", "fingerprint"], ["show", "1"]):
        call_command("bothends", "dead", *arguments)
print(client.get("/events/api/dead-letters/shop/1").json()["body"]["text"])
"""


def test_each_command_is_reworded_once_and_other_words_stay():
    reworded = partial(for_manage_py, "shop", "default")
    for name in typer.main.get_command(build()).commands.keys() - {"init", "demo"}:  # these two make projects of their own
        once = reworded(f"run: bothends {name}.")
        assert reworded(once) == once == f"run: python manage.py bothends {name}."
    assert for_manage_py("shop", "events", "`bothends schema apply --app bothends.django.app`") == (
        "`python manage.py migrate --database events`"
    )
    assert reworded("bothends schema apply --app other") == "python manage.py bothends schema apply --app other"
    words = "bothends needs a schema, bothends works, and the connection bothends web.stock is open"
    assert reworded(words) == words


@pytest.mark.parametrize("id", ["a --app shop b", "bothends status", "it's `bothends schema apply`", "--app", "a\\", '"; '])
def test_the_data_in_a_hint_stays_as_it_is(monkeypatch, id):
    monkeypatch.setattr("bothends.errors._reword", partial(for_manage_py, "shop", "default"))
    words = ["bothends", "outbox", "resend", "--source", "shop", "--id", id, "--for", "shop.stock"]
    typed = ["python", "manage.py", *words]
    assert shlex.split(with_app(shlex.join(words), "bothends.django.app", ["shop"])) == typed
    assert shlex.split(with_app(shlex.join(words), "other", ["shop"])) == [*typed, "--app", "other"]
    assert copyable(f"no key {id!r} is the consumer's; `{shlex.join(words)}`, or `bothends work`", None) == (
        f"no key {id!r} is the consumer's; `{shlex.join(typed)}`, or `python manage.py bothends work`"
    )


def test_each_command_in_a_template_is_reworded():
    for page in (files("bothends.web") / "templates").iterdir():
        assert "<code>bothends " not in for_manage_py("shop", "default", page.read_text()), page


def test_without_tables_errors_and_commands_name_migrate(tmp_path):
    project = Project(tmp_path)
    said = project.python(WITHOUT_TABLES)
    assert not BARE.search(said), said
    assert said.count("`python manage.py migrate`") >= 7, said
    assert "`python manage.py bothends dead --help`" in said


def test_screens_pages_and_logs_name_manage_py_and_leave_bodies_alone(tmp_path):
    project, data = Project(tmp_path), "bothends status"
    project.settings(LOGIN)
    project.write("urls.py", URLS)
    project.write("shop/handlers.py", HANDLERS)
    project.python(MIGRATE + f"with transaction.atomic(): outbox.add(OrderPlaced({data!r}))")
    try:
        project.start("bothends", "run")
        project.until(lambda: "message_dead" in project.log())
    finally:
        project.close()
    assert '"do":"python manage.py bothends dead list"' in project.log()
    said = project.python(SIGN_IN + WITH_A_DEAD_LETTER, TERM="dumb", COLUMNS="200")
    assert said.count(f'"order": "{data}"') == 2, said
    assert [line for line in said.replace(data, "").splitlines() if BARE.search(line)] == []
    for command in ("trace --key KEY</code>", "dead list</code>", "dead show 1`", "dead redrive --fing", "dead discard 1"):
        assert f"python manage.py bothends {command}" in " ".join(said.split())


@pytest.mark.needs("postgresql")
def test_the_dashboard_names_the_rights_that_its_role_lacks_and_works_with_them(tmp_path, pg_database):
    project, role = Project(tmp_path, pg_database), f"web_{secrets.token_hex(6)}"
    project.settings(LOGIN)
    project.write("urls.py", URLS)
    project.python(MIGRATE)
    project.sql(f"create role {role}; grant all on all tables in schema public to {role}")
    try:
        project.settings(f"DATABASES['default']['OPTIONS'] = {{'assume_role': {role!r}}}")
        project.sql(grants("bothends", role, "add"))
        assert "manage.py bothends schema sql --grants relay=ROLE" in project.python(
            SIGN_IN + "print(client.get('/events/api/causes').json()['fix'])"
        )
        project.sql(grants("bothends", role, "run"))
        project.python(
            SIGN_IN.replace("anna", "ben") + "assert client.get('/events/api/causes').status_code == 200\n"
            "assert client.get('/events/api/health').json() == {'ok': True, 'findings': [], 'warnings': [], 'muted': []}"
        )
    finally:
        project.sql(f"drop owned by {role}; drop role {role}")
