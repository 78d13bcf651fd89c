"""What Celery's workers do with copies, redeliveries, retries and failures."""

import json
from collections import Counter

import pytest

from tests.celery.project import APP
from tests.celery.test_publishing import take

pytestmark = pytest.mark.slow

ONCE = """
from celery import Task

@shared_task(inbox=True)
def dies_before_commit(name):
    effect(name)
    note.delay(f"child of {name}")
    if is_first(name):
        die()

class DiesAfterCommit(Task):
    def __call__(self, name):
        result = super().__call__(name)
        return die() if is_first(name) else result

@shared_task(base=DiesAfterCommit, inbox=True)
def dies_after_commit(name):
    effect(name)
    return [20, 22]

@shared_task(inbox=True, bind=True)
def retries(self, name):
    effect(f"{name} {self.request.retries}")
    note.delay(f"child of {name} {self.request.retries}")
    if self.request.retries < 2:
        raise self.retry(countdown=0)

@shared_task(inbox=True, bind=True, autoretry_for=[OSError], default_retry_delay=0)
def autoretries(self):
    effect(f"autoretries {self.request.retries}")
    if not self.request.retries:
        raise OSError

@shared_task(inbox=True, bind=True)
def counts_down(self, number):
    effect(f"counts down {number}")
    if number:
        raise self.replace(counts_down.si(number - 1))
"""
FAILING = """
@shared_task(bind=True, max_retries=1)
def charge(self, card, cents=0):
    serializer, card = ("json", card) if isinstance(card, str) else ("pickle", card.card)
    if not Path("mended").exists():
        raise self.retry(exc=ValueError(f"the card {card} is unknown"), countdown=0, serializer=serializer)
    effect(f"{card} {cents} {self.request.get('tenant')} {self.request.delivery_info['routing_key'][-4:]}")
    return [cents]

@shared_task(time_limit=1)
def hangs():
    time.sleep(600)

@shared_task
def crashes():
    die()

@shared_task(bind=True)
def cannot_retry(self):
    raise self.retry(args=[object()])

@shared_task(throws=(KeyError,))
def expected():
    effect("expected")
    raise KeyError
"""


def dead(project):
    return project.sql(f"select reason from {project.table('dead_letters')} where state = 'open' order by reason")


def republish(project, message, **headers):
    with project.connect() as connection:
        properties = {"content_type": message.content_type, "content_encoding": message.content_encoding}
        routing = {"routing_key": project.queue("default"), "headers": message.headers | headers}
        connection.Producer().publish(message.body, **properties, **routing)


def test_a_relays_copy_is_dropped_and_a_redelivery_is_not(project):
    project.migrate()
    project.script("note.delay('copied'); note.delay('redelivered')")
    project.relay()
    copied, redelivered = take(project, "default", 2)
    for message, headers in [(copied, {}), (copied, {"bothends_publish": "ff"}), (redelivered, {}), (redelivered, {})]:
        republish(project, message, **headers)
    project.worker()
    project.until(lambda: len(project.effects()) == 3 and "copy_dropped" in project.log())
    assert project.effects() == ["copied", "redelivered", "redelivered"]


def test_a_worker_of_a_second_celery_object_on_the_same_broker_is_guarded(on_redis):
    project = on_redis
    project.write("shop/second.py", APP)
    project.migrate()
    project.script("note.delay('copied'); note.delay(None)")
    project.relay()
    copied, failing = take(project, "default", 2)
    for message, headers in [(copied, {}), (copied, {"bothends_publish": "ff"}), (failing, {})]:
        republish(project, message, **headers)
    project.worker(app="shop.second")
    project.until(lambda: dead(project) and project.effects() and "copy_dropped" in project.log())
    assert (project.effects(), dead(project)) == (["copied"], [("handler_error",)])


def test_without_its_database_a_worker_runs_tasks_and_warns(on_redis, proxy_before):
    project = on_redis
    project.tasks("@shared_task\ndef touch(name): Path(name).touch()")
    project.migrate()
    project.script("(touch.si('first') | touch.si('second'))()")
    relay = project.relay()
    [message] = take(project, "default", 1)
    project.kill(relay)
    republish(project, message)
    proxy, _ = proxy_before(project.url)
    proxy.cut("server")
    project.settings(f'DATABASES["default"]["PORT"] = {proxy.addresses["server"].port}')
    project.worker()
    project.until((project.folder / "second").exists)
    assert project.log().count("copies_not_filtered") == 1


def test_retry_and_replace_survive_the_tasks_own_transaction(on_redis):
    project = on_redis
    project.tasks("""
        @shared_task(bind=True)
        def retries(self):
            with transaction.atomic():
                note.delay(f"child of attempt {self.request.retries}")
                if not self.request.retries:
                    raise self.retry(countdown=0)

        @shared_task(bind=True)
        def replaces(self):
            with transaction.atomic():
                raise self.replace(note.si("first replacement") | note.si("second replacement"))
    """)
    project.migrate()
    project.script("retries.delay(); replaces.delay()")
    project.relay()
    project.worker()
    project.until(lambda: len(project.effects()) == 3)
    assert project.effects() == ["child of attempt 1", "first replacement", "second replacement"]


def test_an_inbox_task_takes_effect_once(on_each_database):
    project = on_each_database
    project.tasks(ONCE)
    project.migrate()
    project.script("""
        dies_before_commit.delay("before")
        (dies_after_commit.s("after") | total.s("the chain goes on"))()
        retries.delay("retries")
        autoretries.delay()
        counts_down.delay(2)
    """)
    project.relay()
    project.worker()
    wanted = ["after", "autoretries 1", "before", "child of before", "child of retries 2"]
    wanted += ["counts down 0", "counts down 1", "counts down 2", "retries 2", "the chain goes on 42"]
    project.until(lambda: set(project.effects()) >= set(wanted))
    assert (project.effects(), dead(project)) == (wanted, [])
    assert [(project.folder / f"runs-{name}").read_text() for name in ("before", "after")] == ["xx", "xx"]


def test_an_inbox_task_waits_for_its_database(on_redis, proxy_before):
    project = on_redis
    project.tasks("once = shared_task(inbox=True, name='once')(effect)")
    project.migrate()
    project.script("once.apply_async(['after the outage'], outbox=False)")
    proxy, _ = proxy_before(project.url)
    proxy.cut("server")
    project.settings(f'DATABASES["default"]["PORT"] = {proxy.addresses["server"].port}')
    project.worker()
    project.until(lambda: "task_waits_for_database" in project.log())
    proxy.restore("server")
    project.until(lambda: project.effects() == ["after the outage"])


def test_a_failed_task_is_a_redacted_dead_letter_that_can_be_sent_again(project):
    project.tasks(FAILING)
    project.settings('BOTHENDS["OPTIONS"] = {"redact": ["card"]}; CELERY_ACCEPT_CONTENT = ["json", "pickle"]')
    project.migrate()
    project.script(f"""
        from argparse import Namespace
        options = {{"queue": {project.queue("slow")!r}, "headers": {{"tenant": "ada"}}}}
        (charge.s("4111-json", cents=5).set(**options) | total.s("follow-up 4111"))()
        charge.apply_async([Namespace(card="4111-pickle"), 7], serializer="pickle", compression="gzip", **options)
    """)
    project.relay("run")
    project.worker("--queues", f"{project.queue('default')},{project.queue('slow')}")
    project.until(lambda: len(dead(project)) == 2)
    [cause] = project.json("dead", "list", "--group", "fingerprint")
    assert (cause["consumer"], cause["name"], cause["count"]) == ("shop.celery", "shop.tasks.charge", 2)
    shown = "".join(project.manage("bothends", "dead", "show", str(id), *more) for id in (1, 2) for more in ([], ["--json"]))
    assert "4111" not in shown
    assert "ValueError: the card [redacted] is unknown" in shown
    assert "in charge" in shown
    assert "dead letters" in project.manage("bothends", "health", status=1)
    (project.folder / "mended").touch()
    project.manage("bothends", "dead", "redrive", "1", "2", "--yes")
    project.until(lambda: len(project.effects()) == 3)
    assert project.effects() == ["4111-json 5 ada slow", "4111-pickle 7 ada slow", "follow-up 4111 5"]
    assert dead(project) == []


def test_timeouts_crashes_and_unknown_tasks_are_dead_letters(on_each_database):
    project = on_each_database
    project.tasks(FAILING)
    project.migrate()
    project.script("expected.delay(); hangs.delay(); crashes.delay(); cannot_retry.delay(); app.send_task('shop.tasks.new')")
    project.relay()
    project.worker()
    project.until(lambda: len(dead(project)) >= 4 and project.effects())
    assert dead(project) == [("handler_error",), ("handler_timeout",), ("unknown_task",), ("worker_lost",)]


PLAIN_APP = """
import os
from celery import Celery
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker
from bothends import Service
from bothends.celery import install, use_transaction
import settings

service = Service("plain", database=os.environ["DATABASE"])
Session = sessionmaker(create_engine(os.environ["DATABASE"].replace("postgresql:", "postgresql+psycopg:")))
app = Celery("plain")
install(app, service)
app.config_from_object(settings, namespace="CELERY")

@app.task(inbox=True, bind=True, begin=Session.begin)
def book(self, name):
    self.tx.execute(text("insert into shop_effect (name, at) values (:name, now())"), {"name": name})
    if name == "session":
        book.delay("child")
    if not self.request.retries:
        raise self.retry(countdown=0)
"""
PLAIN_CALLS = """
import psycopg, pytest
from sqlalchemy.ext.asyncio import AsyncSession
from bothends import EffectNotAllowed, InvalidEvent
from plain import *

with Session() as session, use_transaction(session):
    book.delay("rolled back")
with Session() as session, use_transaction(session):
    result = book.delay("session")
    with pytest.raises(EffectNotAllowed):
        result.get()
    with pytest.raises(InvalidEvent, match="a reference to the data"):
        book.delay("x" * 1_000_000)
    session.commit()
    with pytest.raises(NotImplementedError, match="No result backend"):
        result.get()
with Session() as session:
    session.execute(text("select 1"))  # a transaction that never commits, and that a call must not join unasked
    book.delay("unnamed")
with psycopg.connect(os.environ["DATABASE"]) as connection, use_transaction(connection):
    book.delay("psycopg")
with pytest.raises(TypeError, match="run_sync"), use_transaction(AsyncSession()):
    pass
"""


def test_an_application_without_django_and_without_a_broker_of_its_own(on_redis):
    project = on_redis
    project.migrate()
    project.write("plain.py", PLAIN_APP)
    project.write("calls.py", PLAIN_CALLS)
    variables = {"DATABASE": project.url, "DJANGO_SETTINGS_MODULE": ""}
    project.call("calls.py", **variables)
    project.spawn("-m", "bothends", "run", "--app", "plain", **variables)
    project.worker(app="plain", **variables)
    project.until(lambda: len(project.effects()) == 4)
    assert Counter(project.effects()) == {"session": 1, "child": 1, "unnamed": 1, "psycopg": 1}
    health = project.call("-m", "bothends", "health", "--app", "plain", "--json", **variables)
    assert json.loads(health)["ok"]
