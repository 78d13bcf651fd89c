"""Puts the dead letters of Celery tasks, and single calls, into their tables."""

import json

from bothends.stores.rows import pack_headers
from tests.admin.shelf import Shelf

CONSUMER = "inventory.celery"
CALL = {
    "task": "mail",
    "args": ["eve@example.com", 1],
    "kwargs": {"language": "en"},
    "arg_names": ["email", "copies"],
    "options": {"task_id": "t1", "queue": "default", "headers": {"email": "bob@example.com"}},
}


def add_call(shelf: Shelf, id, state, *, task_id="t1", task="mail", due_in_s=0.0, **more):
    columns = {"id": id, "task_id": task_id, "task": task, "queue": "default", "state": state, **more}
    if state != "ended":
        columns |= {"message": b"eve@example.com", "stamps": "eve@example.com"}
    shelf.sql(
        f"insert into {{s}}.celery_calls (due_at, deadline, changed_at, {', '.join(columns)}) "
        f"values ({{in:due}}, {{in:due}}, {{now}}, :{', :'.join(columns)})",
        due=due_in_s,
        **columns,
    )


def add_letter(shelf: Shelf, id="l1", call="c1", *, task="mail", body=None, content_type="application/json"):
    """Adds a dead letter and its call, and returns its number. Without ``call``, it is a dead letter of version 0.4.0."""
    number = shelf.letter(id, None, consumer=CONSUMER, body=body or json.dumps(CALL).encode(), inbox=None)
    headers = {"ce_specversion": "1.0", "ce_id": id, "ce_source": "inventory/celery", "ce_type": "celery.task"}
    headers |= {"ce_subject": task, "content-type": content_type} | ({"bothends-call": call} if call else {})
    shelf.sql(
        "update {s}.dead_letters set type = 'celery.task', source = 'inventory/celery', topic = 'celery.default.mail', "
        "key = :key, headers = :headers where id = :number",
        key=id.encode(),
        headers=pack_headers([(name, value.encode()) for name, value in headers.items()]),
        number=number,
    )
    shelf.sql("update {s}.consumers set topics = '[]' where name = :name", name=CONSUMER)
    if call:
        add_call(shelf, call, "dead", task=task, letter=id)
    return number
