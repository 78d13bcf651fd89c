"""The task option ``inbox=True``. Its retries and outages are in test_inbox_tasks.py."""

from datetime import UTC, datetime
from decimal import Decimal
from hashlib import sha256

import pytest
from celery import Celery, Task

from bothends import ConfigError
from bothends.celery.argument_hash import hash_arguments
from tests.celery.test_inbox_tasks import nothing, succeeded

FLASK_APP = """
import os
from celery import Celery, Task
from flask import Flask, current_app
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import text
import settings

flask_app = Flask("site")
flask_app.config["SQLALCHEMY_DATABASE_URI"] = os.environ["DATABASE"].replace("postgresql:", "postgresql+psycopg:")
db = SQLAlchemy(flask_app)

class FlaskTask(Task):
    def __call__(self, *args, **kwargs):
        with flask_app.app_context():
            return self.run(*args, **kwargs)

app = Celery("site", task_cls=FlaskTask)
app.config_from_object(settings, namespace="CELERY")

@app.task(name="shop.tasks.book", bind=True, inbox=True, begin=db.session.begin, lazy=False)
def book(self, name, **options):
    assert self.tx is db.session() and self.acks_late and self.reject_on_worker_lost
    db.session.execute(text("insert into shop_effect (name, at) values (:name, now())"), {"name": f"{current_app.name} {name}"})
    if name == "fails":
        raise ValueError

# The task exists before bothends is imported.
from bothends import Service
from bothends.celery import install

install(app, Service("shop", database=os.environ["DATABASE"]))
"""
FLASK_CALLS = """
from site_app import book

book("direct")
assert book.apply(["fails"]).failed()
book.apply_async(["first"], {"a": 1, "b": 2}, task_id="shared", outbox=False)
book.apply_async(["first"], {"b": 2, "a": 1}, task_id="shared", outbox=False)
book.apply_async(["second"], task_id="shared", outbox=False)
"""


@pytest.mark.slow
def test_a_flask_task_keeps_its_context_and_takes_effect_once_for_its_id_and_arguments(on_redis):
    project = on_redis
    project.migrate()
    project.write("site_app.py", FLASK_APP)
    variables = {"DATABASE": project.url, "DJANGO_SETTINGS_MODULE": ""}
    project.call("-c", FLASK_CALLS, **variables)
    project.worker(app="site_app:app", **variables)
    project.until(lambda: succeeded(project, "book") == 3)
    assert project.effects() == ["site direct", "site first", "site second"]


@pytest.mark.parametrize("way", ["option", "annotation", "class"])
def test_without_install_the_task_fails_however_it_gets_the_option(way):
    with Celery(set_as_current=False) as app:
        app.conf.task_annotations = {"book": {"inbox": True}} if way == "annotation" else None
        if way == "class":
            task = app.register_task(type("Book", (Task,), {"name": "book", "inbox": True, "run": lambda self: None}))
        else:
            task = app.task(name="book", shared=False, **{"inbox": True} if way == "option" else {})(nothing)
        with pytest.raises(ConfigError, match="book uses the inbox, which needs"):
            task()


def test_the_hash_of_the_arguments_keeps_its_stored_form():
    args = (1, "é", None, {3, 2}, b"\x01", object())
    kwargs = {"sum": Decimal("1.50"), "at": datetime(2026, 1, 2, tzinfo=UTC)}
    canonical = rb'[[1,"\u00e9",null,{2,3},"01",?],{"at":"2026-01-02 00:00:00+00:00","sum":"1.50"}]'
    assert hash_arguments(args, kwargs) == sha256(canonical).hexdigest()[:32]


def test_a_frozendict_has_the_hash_of_its_dict():
    """Pickle delivers it as it is. With one hash for all, the inbox would drop another call with the same task id."""
    assert hash_arguments([frozendict(a=1)], None) == hash_arguments([{"a": 1}], None)
