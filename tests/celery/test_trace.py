"""``bothends trace`` finds real Celery calls by their task id, and below the event whose handler has made them."""

import json

import pytest

from tests.celery.project import CeleryProject

pytestmark = pytest.mark.slow

TASKS = """
@shared_task(name="send mail", bind=True)
def mail(self, address):
    if not self.request.retries:
        raise self.retry(countdown=0)
    raise KeyError("template")
"""
CONSUMERS = """
from bothends.django import service
from shop.events import OrderPlaced
from shop.tasks import mail

@service.consumer("confirm").handle(OrderPlaced)
def confirm(placed, ctx):
    mail.apply_async(["ada@example.com"], task_id="mail-1")
"""


def trace(project, id):
    [entries] = [line for line in project.manage("bothends", "trace", id, "--json").splitlines() if line.startswith("[")]
    return json.loads(entries)


def test_a_task_id_finds_its_call_in_the_outbox(on_each_database: CeleryProject):
    project = on_each_database
    project.tasks(TASKS)
    project.migrate()
    project.script("""
        mail.apply_async(["ada"], task_id="grüße-1", compression="gzip")
        note.apply_async([{"correlation_id": "grüße-1"}], parent_id="grüße-1")
    """)
    [entry] = trace(project, "grüße-1")
    assert (entry["where"], entry["name"], entry["state"], entry["unfinished"]) == ("outbox", "send mail", "unpublished", True)


def test_the_story_of_an_event_follows_a_call_in_the_outbox(on_each_database: CeleryProject):
    project = on_each_database
    event_id = handle_order(project, "work")
    project.until(lambda: project.sql(f"select 1 from {project.table('outbox')} where type = 'celery.task'"))
    [call] = [entry for entry in trace(project, event_id) if entry["where"] == "caused"]
    assert (call["name"], call["consumer"]) == ("send mail", "shop.confirm")
    [entry] = call["trace"]
    assert (entry["state"], entry["causation_id"], entry["correlation_id"]) == ("unpublished", event_id, event_id)


def test_a_handlers_call_is_followed_through_its_retry_to_its_dead_letter_and_erased(on_each_database: CeleryProject):
    project = on_each_database
    event_id = handle_order(project, "run")
    project.worker()
    calls = f"select id, state from {project.table('celery_calls')} order by state"
    project.until(lambda: [state for _, state in project.sql(calls)] == ["dead", "ended"])
    for id in (event_id, "mail-1"):
        unfinished, history = project.manage("bothends", "trace", id).split("History:")
        assert unfinished.count("send mail") == unfinished.count("Failed in shop.celery: dead letter 1") == 1
        assert history.count("Ended on ") == 1
        assert "Handled by shop.celery" not in history
    [letter] = project.json("dead", "list", "--name", "send mail")
    [(failed, _), (retried, _)] = project.sql(calls)
    project.manage("bothends", "erase", "--key", letter["message_id"], "--key", retried, "--unhandled", "--yes")
    assert sorted(project.sql(f"select id, note, message from {project.table('celery_calls')}")) == sorted(
        [(failed, "erased", None), (retried, "erased", None)]
    )
    assert project.sql(f"select id from {project.table('outbox')} where type = 'celery.task'") == []
    assert project.sql(f"select body from {project.table('dead_letters')}") == [(None,)]


def handle_order(project, command):
    """Publishes an event, and then starts ``command``, which runs its handler. Returns the event's id."""
    project.tasks(TASKS)
    project.write("shop/handlers.py", CONSUMERS)
    project.settings(f'BOTHENDS["BROKER"] = "embedded:///{project.folder}/events.db"')
    project.migrate()
    project.manage("bothends", "topics", "create")
    event_id = project.script("with transaction.atomic(): print(outbox.add(OrderPlaced('o1')))").split()[-1]
    relay = project.relay()
    project.until(lambda: not any(entry.get("state") == "unpublished" for entry in trace(project, event_id)))
    project.kill(relay)
    project.relay(command)
    return event_id
