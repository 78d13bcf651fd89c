"""A build runs commands with settings that would not do for a worker. The app lets them pass, and refuses where it is used."""

import pytest

from tests.django.project import Project
from tests.django.task_projects import BACKEND, write_tasks

pytestmark = pytest.mark.slow

SETTINGS = f"""
INSTALLED_APPS += ["django.contrib.staticfiles"]
STATIC_URL, STATIC_ROOT = "/static/", "static"
TASKS = {{"default": {{"BACKEND": {BACKEND!r}}}}}
"""
HANDLERS = """
from bothends.django import service
from shop.events import OrderPlaced

@service.consumer("stock").handle(OrderPlaced)
def reserve(placed): ...
"""
BUILD = """
import django
django.setup()
from django.core.management import call_command, execute_from_command_line
import shop.tasks

call_command("collectstatic", interactive=False, skip_checks=False)
call_command("check")
call_command("diffsettings")
print("built", flush=True)
execute_from_command_line(["manage.py", "bothends", "status"])
"""
CASES = {
    "no database": ("DATABASES = {}", "use a PostgreSQL or SQLite database"),
    "sqlite in memory": ("DATABASES = {'default': {'ENGINE': 'django.db.backends.sqlite3', 'NAME': ':memory:'}}", "E001"),
    "no setting": ("del BOTHENDS", "do not name a service"),
    "no secret": ("import os; os.environ['BOTHENDS_BROKER_URL_FILE'] = 'absent'", "BOTHENDS_BROKER_URL_FILE"),
}


@pytest.mark.parametrize(("settings", "reason"), CASES.values(), ids=CASES)
def test_commands_that_need_no_database_run_and_ours_say_what_is_wrong(tmp_path, settings, reason):
    project = Project(tmp_path)
    project.settings(SETTINGS + settings)
    project.write("shop/handlers.py", HANDLERS)
    write_tasks(project, "@task\ndef note(): ...")
    project.write("build.py", BUILD)
    warned, _, refused = project.call("build.py", status=2).partition("\nbuilt\n")
    assert reason in warned
    assert reason in refused.partition("ERRORS:")[2]
