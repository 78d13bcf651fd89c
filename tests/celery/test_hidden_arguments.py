"""Arguments that a call hides with ``argsrepr`` or ``kwargsrepr`` stay hidden."""

import json

import pytest

from tests.celery.test_inbox_tasks import declare
from tests.celery.test_workers import dead

pytestmark = pytest.mark.slow

TASKS = """
@shared_task(bind=True, max_retries=1)
def charge(self, card, note="", serializer="json"):
    if not Path("mended").exists():
        raise self.retry(exc=ValueError(f"{card} is unknown"), countdown=0, serializer=serializer)
    effect(f"{card} {note}")
"""
CALLS = """
import enum
from celery import Celery

plain = Celery(set_as_current=False)
plain.config_from_object("django.conf:settings", namespace="CELERY")
charge.apply_async(["s3cret-1"], {"note": "shown"}, argsrepr="(hidden,)", task_id="args")
charge.apply_async(["shown"], {"note": "s3cret-2"}, kwargsrepr="", task_id="kwargs")
charge.apply_async(["s3cret-3", "", "pickle"], argsrepr="()", serializer="pickle", task_id="pickle")
charge.apply_async(["s3cret-4" + " " * 200_000 + "end"], argsrepr="()", task_id="large")
charge.apply_async(["shown"], link=note.si("s3cret-5").set(argsrepr="()"), task_id="link")
charge.apply_async([enum.StrEnum("Card", ["shown"]).shown, "x" * 2000], task_id="nothing")
plain.send_task(charge.name, ["s3cret-6"], argsrepr="(hidden,)", task_id="foreign")
plain.send_task(charge.name, ("shown", {1: (2,)}), task_id="foreign-nothing")
"""
SHOW = """
from django.core.management import call_command
for id in range(1, 9):
    call_command("bothends", "dead", "show", str(id), "--json")
"""


def test_dead_letters_hide_them_even_after_a_retry_and_a_redrive_uses_them(on_redis):
    project = on_redis
    project.settings('CELERY_ACCEPT_CONTENT = ["json", "pickle"]')
    declare(project, TASKS)
    project.script(CALLS)
    project.relay("run")
    project.worker()
    project.until(lambda: len(dead(project)) == 8)
    letters = [json.loads(line) for line in project.python(SHOW).splitlines()]
    assert "s3cret" not in json.dumps(letters)
    [pickled] = [letter for letter in letters if letter["body"] == "[redacted]"]
    calls = {call["options"]["task_id"]: call for call in (json.loads(one["body"]) for one in letters if one is not pickled)}
    assert (calls["args"]["args"], calls["args"]["kwargs"]) == (["[redacted]"], {"note": "shown"})
    assert (calls["kwargs"]["args"], calls["kwargs"]["kwargs"]) == (["shown"], {"note": "[redacted]"})
    assert [calls[id]["args"][0] for id in ("link", "nothing", "foreign-nothing")] == ["shown"] * 3

    (project.folder / "mended").touch()
    [id] = [letter["id"] for letter in letters if '"task_id": "args"' in letter["body"]]
    project.manage("bothends", "dead", "redrive", str(id), str(pickled["id"]), "--yes")
    project.until(lambda: project.effects() == ["s3cret-1 shown", "s3cret-3 "])
