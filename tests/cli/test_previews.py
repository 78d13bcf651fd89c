"""A preview, a dry run and a question tell what the act then does."""

from pathlib import Path

import pytest

from bothends.admin.dead_letters import LIST_MAX
from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.engine.repairs.redrive_jobs import JOB_MAX
from bothends.message import RecordPosition
from bothends.stores.rows import pack_headers
from tests.cli.conftest import SHOP

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
REDRIVE = ("dead", "redrive", "--consumer", "stock")


def unknown_outcome(shelf, id_):
    shelf.letter(id_, None, reason="outcome_unknown")
    shelf.sql(
        "insert into {s}.effects (consumer, source, message_id, name, state, key) "
        "values (:consumer, 'orders', :id, 'charge', 'unknown', :id)",
        consumer=shelf.consumer(),
        id=id_,
    )


def test_a_detached_redrive_tells_what_its_job_will_refuse(bothends, shelf):
    unknown_outcome(shelf, "m1")
    shelf.letter("m2", None, reason="conflict", inbox="p")
    assert "2 dead letters of inventory.stock: 0 ready, 2 cannot be redriven" in bothends(
        *REDRIVE, "--detach", "--yes", status=1
    )
    assert "it is unknown whether the call 'charge' took effect" in bothends.err
    assert "is a conflict" in bothends.err


@pytest.mark.parametrize(
    ("effects", "refused"), [((), [2, 3]), (("charge=not-done",), [1, 3, 4]), (("charge=repeat", "mail=repeat"), [1, 2, 3, 4])]
)
def test_the_dry_run_of_a_redrive_counts_as_the_redrive_does(bothends, shelf, effects, refused):
    shelf.letter("plain", None)
    unknown_outcome(shelf, "unknown")
    shelf.letter("conflict", None, reason="conflict", inbox="p")
    shelf.letter("handled", None, inbox="p")
    line = [*REDRIVE, *(part for one in effects for part in ("--effect", one))]
    preview = bothends.json(*line, "--dry-run")
    bothends(*line, "--yes", status=1)
    [job] = bothends.json("dead", "jobs")
    assert (preview["ready"], preview["needless"]) == (job["redriven"], job["skipped"])
    assert (preview["refused_ids"], job["refused"]) == (refused, len(refused))


def test_a_redrive_says_that_it_leaves_some(bothends, shelf):
    for n in range(3):
        shelf.letter(f"m{n}", None)
        shelf.held(n, "dead", key=b"%d" % n)
    for line in (REDRIVE, ("dead", "redrive", "--outbox")):
        assert "More than --limit match" in bothends(*line, "--limit", "2", "--dry-run")
        assert "More than --limit match" not in bothends(*line, "--limit", "3", "--dry-run")
        done = bothends.json(*line, "--limit", "2", "--yes")
        assert (done["total"], done["more"]) == (2, True)


@pytest.mark.parametrize("verb", [("list",), ("redrive", "--yes")])
def test_a_filter_selects_dead_events_of_the_outbox_too(bothends, shelf, verb):
    shelf.held(1, "dead")
    for option in (("--dead-reason", "policy"), ("--older-than", "1h")):
        assert bothends("dead", *verb, "--outbox", *option).startswith(("no dead events", "a relay will publish 0 dead"))
    bothends("dead", *verb, "--outbox", "--fingerprint", "8f", status=2)
    assert shelf.audits() == []
    assert bothends("dead", *verb, "--outbox", "--dead-reason", "too_large").startswith(("seq", "a relay will publish 1 dead"))


def test_a_redrive_tells_of_requests_that_have_expired(bothends, shelf, project):
    (project / "shop.py").write_text(SHOP.replace("@event(", "@command(").replace("Service, event", "Service, command"))
    for id_, deadline in (("over", b"2001-01-01T00:00:00Z"), ("open", b"2999-01-01T00:00:00Z"), ("odd", b"\xff")):
        headers = pack_headers([("ce_deadline", deadline)])
        shelf.sql("update {s}.dead_letters set headers = :headers where id = :id", headers=headers, id=shelf.letter(id_, None))
    assert "2 ready, 1 expired (" in bothends(*REDRIVE, "--dry-run")


def test_a_refused_change_changes_nothing(bothends, shelf, project):
    (project / "new.json").write_text('{"order_id": "1"}')
    first, conflict, done = shelf.letter("m1"), shelf.letter("m2", reason="conflict"), shelf.letter("m3")
    shelf.sql("update {s}.dead_letters set state = 'done' where id = :id", id=done)
    bothends("dead", "edit", str(conflict), "--body", "new.json", "--redrive", "--yes", status=2)
    bothends("dead", "discard", str(first), str(done), "--yes", status=2)
    assert shelf.audits() == []


def test_a_discard_in_the_outbox_is_not_said_to_be_done(bothends, shelf):
    shelf.held(1, "dead")
    assert bothends("dead", "discard", "1", "--outbox", "--yes") == "a relay will discard 1 dead event\n"


def test_the_dry_run_of_forget_tells_that_it_would_be_refused(bothends, shelf):
    shelf.letter(consumer="inventory.gone")
    line = ("consumers", "forget", "inventory.gone", "--dry-run")
    assert "1 open dead letter, which would never be handled" in bothends.json(*line)["refusal"]
    assert bothends.json(*line, "--unhandled")["refusal"] is None


def test_a_reset_does_not_promise_to_handle_what_has_no_handler(bothends, shelf, project):
    bothends("topics", "create")
    shelf.consumer()
    broker = open_broker(f"embedded:///{project}/events.db")
    publisher = broker.publisher("test")
    for n, type_ in enumerate([b"order.created", b"order.noted", b"order.noted"]):
        headers = [("ce_specversion", b"1.0"), ("ce_id", b"%d" % n), ("ce_source", b"orders"), ("ce_type", type_)]
        publisher.send(n, [Outgoing("orders.events", b"k", b"{}", headers)])
    publisher.close(60)
    for lag in broker.lag("inventory.stock", ["orders.events"]):
        broker.set_position("inventory.stock", RecordPosition(lag.topic, lag.partition, lag.high))
    broker.close()
    said = bothends("consumers", "reset", "stock", "--to", "earliest", "--dry-run")
    assert "1 message will be handled (not in the inbox), 2 ignored" in said


def test_the_manual_has_the_largest_redrive_of_the_code():
    limits = (DOCS / "reference/limits.md").read_text()
    assert f"| One redrive from the command line | {LIST_MAX:,} dead letters" in limits
    assert f"| One redrive from the dashboard | {JOB_MAX:,} dead letters" in limits


@pytest.mark.parametrize("reason", ["late", "maybe_handled"])
def test_a_handlers_own_reason_is_not_taken_for_a_resend(bothends, shelf, reason):
    shelf.letter(reason=reason)
    shelf.block()
    preview = bothends.json(*REDRIVE, "--dry-run")
    assert (preview["late"], preview["overtaken"]) == (0, 0)
    assert "the code is fixed" in bothends("dead", "show", "1")
    shelf.sql("update {s}.dead_letters set attempts = 0")
    assert bothends.json(*REDRIVE, "--dry-run")[reason] == 1
    assert "the code is fixed" not in bothends("dead", "show", "1")


def test_a_redrive_of_all_dead_events_leaves_one_that_a_relay_has_yet_to_discard(bothends, shelf):
    """If it is a request, its caller has been told that it has failed."""
    shelf.held(1, "dead")
    shelf.held(2, "dead", key=b"k2")
    bothends("dead", "discard", "1", "--outbox", "--yes")
    done = bothends.json("dead", "redrive", "--outbox", "--limit", "1", "--yes")
    assert shelf.sql("select owner_request from {s}.held order by seq") == [("discard",), ("retry",)]
    assert (done["total"], done["more"]) == (1, False)
    assert bothends.json("dead", "redrive", "1", "--outbox", "--yes")["requested"] == 1


def test_the_dry_run_refuses_the_copy_of_a_dead_letter_that_ran_without_its_inbox_row(bothends, shelf):
    shelf.inbox("m1", "d")
    first, copy = (shelf.letter("m1", None, inbox=None) for _ in range(2))
    shelf.sql("update {s}.dead_letters set state = 'done', redrives = 1 where id = :id", id=first)
    preview = bothends.json("dead", "redrive", str(copy), "--dry-run")
    assert (preview["ready"], preview["refused_ids"]) == (0, [copy])
