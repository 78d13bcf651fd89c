"""While the inbox is off, an id comes again with another content. The message that has the inbox row is not dropped for it."""

from functools import partial

import pytest
from msgspec.structs import replace

from bothends import Permanent
from bothends.engine.repairs.audit import AuditActor
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.engine.repairs.redrive import redrive
from bothends.stores.transactions import in_transaction

pytestmark = pytest.mark.slow


@pytest.fixture(params=[False, True], ids=["plain", "effects"])
def release(desk, request):
    """Declares a handler that raises for the orders in ``fails``. Returns the orders for which it has run to its end."""
    ran = []

    def declare(*, inbox, options=None, **fails):
        def handler(event, ctx):
            if event.order in fails:
                raise fails[event.order]
            ran.append(event.order)

        desk.declare(handler, inbox=inbox, effects=request.param and inbox, **options or {})
        return ran

    return declare


def original(desk, release):
    """Parks it, with an inbox row. Its retry is due after the others'."""
    release(inbox=True, original=OSError)
    assert desk.deliver(desk.record("1", "original")) == ["parked"]
    desk.sql(
        f"update {desk.table('blocked_keys')} set state = 'held' where consumer = :consumer returning 1",
        consumer=desk.config.number,
    )


def retry_the_original(desk):
    desk.sql(
        f"update {desk.table('blocked_keys')} set state = 'retrying' where consumer = :consumer returning 1",
        consumer=desk.config.number,
    )
    return desk.retry_keys()


@pytest.mark.parametrize(
    ("inbox", "outcome", "ran"), [(True, "conflict", ["original"]), (False, "processed", ["other", "original"])]
)
def test_the_original_still_runs_when_its_namesake_is_retried_first(desk, release, inbox, outcome, ran):
    original(desk, release)
    release(inbox=False, other=OSError)
    assert desk.deliver(desk.record("1", "other")) == ["parked"]
    release(inbox=inbox)
    first = desk.retry_keys()
    seen = release(inbox=True)
    assert (retry_the_original(desk), first, seen) == ([("1", "processed")], [("1", outcome)], ran)
    assert desk.rows("cast(state as text)", "inbox") == [("p",)]


@pytest.mark.parametrize("is_redriven", [False, True])
def test_the_original_still_runs_when_its_namesake_is_a_dead_letter(desk, release, is_redriven):
    original(desk, release)
    release(inbox=False, other=Permanent("no"))
    assert desk.deliver(desk.record("1", "other")) == ["dead"]
    ran = release(inbox=True)
    if is_redriven:
        [(letter,)] = desk.rows("id", "dead_letters")
        in_transaction(desk.connection, partial(redrive, desk.store.admin, letter, AuditActor("ann")))
        assert desk.retry_keys() == [("1", "processed")]
    assert retry_the_original(desk) == [("1", "processed")]
    assert ran == ["other"] * is_redriven + ["original"]


@pytest.mark.parametrize("first_has_run", [False, True])
def test_of_two_dead_copies_of_the_other_only_one_runs(desk, release, first_has_run):
    """The first runs without the inbox row, which a later death makes free for the second."""

    def redriving(position):
        [letter] = desk.rows("id", "dead_letters")[position]
        return in_transaction(desk.connection, partial(redrive, desk.store.admin, letter, AuditActor("ann")))

    original(desk, release)
    release(inbox=False, other=Permanent("no"))
    assert desk.deliver(desk.record("1", "other"), desk.record("1", "other")) == ["dead", "dead"]
    assert redriving(0) == "redriven"
    if first_has_run:
        release(inbox=True, original=Permanent("no"))
        assert desk.retry_keys() + retry_the_original(desk) == [("1", "processed"), ("1", "dead")]
    else:
        release(inbox=False, third=Permanent("no"))
        assert desk.deliver(desk.record("1", "third")) == ["dead"]
    ran = release(inbox=True)
    with pytest.raises(OperatorCommandRefused, match="is a duplicate of dead letter"):
        redriving(1)
    if first_has_run:
        redriving(2)
    desk.retry_keys()
    retry_the_original(desk)
    assert ran == ["other", "original"]


def test_both_wait_behind_one_message_and_the_later_one_has_the_row(desk, release):
    release(inbox=False, a=OSError)
    assert desk.deliver(desk.record("0", "a"), desk.record("1", "a", body=b'{"order":"other"}')) == ["parked"] * 2
    ran = release(inbox=True)
    assert desk.deliver(desk.record("1", "a", body=b'{"order":"original"}')) == ["parked"]
    assert sorted(desk.retry_keys()) == [("0", "processed"), ("1", "conflict"), ("1", "processed")]
    assert ran == ["a", "original"]


def test_a_copy_of_a_dead_letter_stays_a_duplicate(desk, release):
    original(desk, release)
    release(inbox=False, original=Permanent("no"), other=Permanent("no"))
    copy = desk.record("1", "elsewhere", body=b'{"order":"original"}')
    assert desk.deliver(copy, desk.record("1", "other")) == ["dead", "dead"]
    ran = release(inbox=True)
    assert (retry_the_original(desk), ran) == ([("1", "duplicate")], [])


@pytest.mark.parametrize("inbox", [True, False])
def test_of_two_dead_contents_neither_is_closed_as_done_without_a_run(desk, release, inbox):
    def redriving(position):
        [letter] = desk.rows("id", "dead_letters")[position]
        return in_transaction(desk.connection, partial(redrive, desk.store.admin, letter, AuditActor("ann")))

    release(inbox=True, original=Permanent("no"))
    assert desk.deliver(desk.record("1", "original")) == ["dead"]
    release(inbox=False, other=Permanent("no"))
    assert desk.deliver(desk.record("1", "other")) == ["dead"]
    ran = release(inbox=inbox)
    with pytest.raises(OperatorCommandRefused, match="redrive or discard that one first"):
        redriving(1)
    redriving(0)
    desk.retry_keys()
    with pytest.raises(OperatorCommandRefused, match="was processed with different content"):
        redriving(1)
    assert ran == ["original"]


@pytest.mark.parametrize(("published", "ran"), [("original", ["original"]), ("mended", ["mended"]), ("other", [])])
def test_what_is_published_again_leaves_the_body_of_another_dead_content_alone(desk, release, published, ran):
    release(inbox=True, original=Permanent("no"))
    assert desk.deliver(desk.record("1", "original")) == ["dead"]
    release(inbox=False, other=Permanent("no"))
    assert desk.deliver(other := desk.record("1", "other")) == ["dead"]
    seen, again = release(inbox=True, options={"dead_letter_topic": "dead"}), desk.record("1", published)
    desk.deliver(replace(again, headers=[*again.headers, ("bothends-redrive", b"now")]))
    desk.retry_keys()
    assert (seen, bytes(desk.rows("body", "dead_letters")[1][0])) == (ran, other.value)
