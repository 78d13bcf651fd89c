"""Lists name a task, and select by its name, also in rows that earlier releases have stored."""

import pytest

from bothends.admin import causes, dead_letters, keys, outbox, trace
from bothends.base.codecs.cloudevents import pack_attributes
from bothends.core.message_names import TASK_TYPE, cause_of_subtype
from bothends.engine.repairs.dead_letters import DeadLetterFilter
from bothends.stores.rows import pack_headers
from tests.admin.shelf import Shelf

MAIL, MAIL_ALL, STOCK = "shop.tasks.mail", "shop.tasks.mail_all", "inventory.stock"
OLD = "0123456789abcdef"


def about(shelf: Shelf, table: str, subject: str | None, type_: str = TASK_TYPE) -> None:
    """Gives the newest row of a table this subject and type."""
    if table in ("parked", "dead_letters"):
        column, order, value = "headers", "position", pack_headers([("ce_subject", subject.encode())] if subject else [])
    else:
        column, order, value = "attributes", "seq", pack_attributes({"subject": subject} if subject else {})
    shelf.sql(
        f"update {{s}}.{table} set type = :type, {column} = :value where {order} = (select max({order}) from {{s}}.{table})",
        type=type_,
        value=value,
    )


def dead_call(shelf: Shelf, id_: str, subject: str | None, fingerprint: str = OLD, type_: str = TASK_TYPE) -> None:
    shelf.letter(id_, fingerprint=fingerprint)
    about(shelf, "dead_letters", subject, type_)


def test_dead_letters_and_refused_events_are_listed_and_selected_by_name(shelf: Shelf) -> None:
    rows = [(MAIL, TASK_TYPE), (MAIL_ALL, TASK_TYPE), (None, TASK_TYPE), ("<b>a.b</b>", TASK_TYPE), (MAIL, "order.paid")]
    for n, (subject, type_) in enumerate(rows):
        dead_call(shelf, f"m{n}", subject, type_=type_)
        shelf.held(n + 1, "dead", key=b"k%d" % n)
        about(shelf, "held", subject, type_)
    every = [MAIL, MAIL_ALL, TASK_TYPE, TASK_TYPE, "order.paid"]
    wanted = {None: every, MAIL: [MAIL], TASK_TYPE: every[:4], "order.paid": ["order.paid"], "shop.tasks": [], "%": []}
    for name, found in wanted.items():
        assert [one.name for one in shelf.run(dead_letters.letters(shelf.admin, DeadLetterFilter(name=name)))] == found
        assert [one["name"] for one in shelf.run(outbox.dead(shelf.admin, name=name))] == found
    shown = shelf.run(dead_letters.show(shelf.admin, 1))
    assert (shown["type"], shown["name"]) == (TASK_TYPE, MAIL)


def test_a_damaged_row_is_named_by_its_type(shelf: Shelf) -> None:
    shelf.held(1, "dead")
    shelf.sql("update {s}.held set type = :type, attributes = 'no JSON'", type=TASK_TYPE)
    assert [one["name"] for one in shelf.run(outbox.dead(shelf.admin))] == [TASK_TYPE]


@pytest.mark.parametrize(
    ("tasks", "fingerprint", "name", "in_status"),
    [
        ([MAIL, MAIL, MAIL], cause_of_subtype(OLD, MAIL), MAIL, MAIL),
        ([MAIL, MAIL], OLD, MAIL, TASK_TYPE),
        ([MAIL, MAIL_ALL], OLD, TASK_TYPE, TASK_TYPE),
        ([MAIL, MAIL, MAIL, MAIL_ALL], OLD, TASK_TYPE, TASK_TYPE),
    ],
)
def test_a_cause_is_named_after_a_task_only_if_it_has_no_other(
    shelf: Shelf, monkeypatch: pytest.MonkeyPatch, tasks: list[str], fingerprint: str, name: str, in_status: str
) -> None:
    monkeypatch.setattr(causes, "_COMPARED_MAX", 2)
    for n, task in enumerate(tasks):
        dead_call(shelf, f"m{n}", task, fingerprint)
    assert [(one["name"], one["type"]) for one in shelf.run(causes.causes(shelf.admin))] == [(name, TASK_TYPE)]
    assert [one["name"] for one in shelf.run(causes.of_consumer(shelf.admin, shelf.consumer()))["causes"]] == [in_status]
    assert [one["count"] for one in shelf.run(causes.causes(shelf.admin, DeadLetterFilter(name=MAIL)))] == [tasks.count(MAIL)]


def test_a_call_is_named_wherever_it_waits(shelf: Shelf) -> None:
    [id_] = shelf.outbox()
    about(shelf, "outbox", MAIL)
    shelf.block(b"k1", "retrying")
    shelf.parked(id_)
    about(shelf, "parked", MAIL)
    assert [one["name"] for one in shelf.run(keys.keys(shelf.admin, STOCK))] == [None]  # a key's messages differ
    for table in ("parked", "blocked_keys"):
        shelf.sql(f"update {{s}}.{table} set keyed = false")
    assert [one["name"] for one in shelf.run(keys.keys(shelf.admin, STOCK))] == [MAIL]
    assert [one["name"] for one in shelf.run(keys.show(shelf.admin, STOCK, b"k1"))["waiting"]] == [MAIL]
    shelf.letter(id_, inbox=None)
    about(shelf, "dead_letters", MAIL)
    life = {one["where"]: one.get("name") for one in shelf.run(trace.trace(shelf.admin, id_))}
    assert life == {"outbox": MAIL, "inbox": None, "parked": MAIL, "dead letter": MAIL}
