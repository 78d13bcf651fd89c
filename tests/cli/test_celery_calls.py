"""The operator's commands on Celery calls and their dead letters, in an application that is loaded without its Celery setup."""

import json
import pickle

import msgspec
import pytest

from tests.admin.celery_letters import CALL, CONSUMER, add_call, add_letter
from tests.admin.conftest import connection as connection
from tests.admin.conftest import shelf as shelf
from tests.admin.conftest import store as store
from tests.cli.conftest import SHOP

pytestmark = pytest.mark.slow

on_sqlite = pytest.mark.parametrize("store", ["sqlite"], indirect=True)
ONLY_ARGUMENTS = "only the fields 'args' and 'kwargs' of a Celery call can be edited"


@pytest.fixture(autouse=True)
def database(project, store, monkeypatch):
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", store.url)


def edit(bothends, body, status=0):
    (bothends.folder / "body").write_bytes(body if isinstance(body, bytes) else json.dumps(body).encode())
    bothends("dead", "edit", "1", "--consumer", CONSUMER, "--body", "body", "--yes", status=status)
    return " ".join(bothends.err.split())


def stored_body(shelf):
    return bytes(shelf.one("select body from {s}.dead_letters"))


def calls(shelf):
    """Returns the state of each call, and whether it has any content."""
    query = "select id, state, message is not null or stamps is not null or letter is not null from {s}.celery_calls"
    return {id: (state, bool(has_content)) for id, state, has_content in shelf.sql(query)}


def test_any_task_name_is_listed_and_selects_its_dead_letters(bothends, shelf):
    names = ["mail", "mail:welcome", "mail all", 'say "[bold]hi" \\ 100%']
    for n, name in enumerate(names):
        add_letter(shelf, f"l{n}", f"c{n}", task=name)
    listed = bothends("dead", "list")
    for name in names:
        assert name in listed
        assert [letter["name"] for letter in bothends.json("dead", "list", "--name", name)] == [name]


@on_sqlite
@pytest.mark.parametrize(
    ("body", "error"),
    [
        (b'{"args": [1,]}', "it is not valid JSON"),
        (b"[]", "must be a mapping"),
        (CALL | {"args": "eve"}, "'args' of a Celery call must be a list"),
        ({name: CALL[name] for name in CALL if name != "kwargs"}, "'kwargs' of a Celery call must be a mapping"),
        (CALL | {"args": [{"__type__": "datetime", "__value__": "soon"}]}, "it is not valid application/json"),
        (CALL | {"task": "other"}, f"{ONLY_ARGUMENTS}, but 'task' has changed"),
        (CALL | {"options": {}}, f"{ONLY_ARGUMENTS}, but 'options' has changed"),
        (CALL | {"more": None}, f"{ONLY_ARGUMENTS}, but 'more' has changed"),
        ({name: CALL[name] for name in CALL if name != "arg_names"}, f"{ONLY_ARGUMENTS}, but 'arg_names' has changed"),
    ],
)
def test_an_edit_of_anything_but_the_arguments_is_refused(bothends, shelf, body, error):
    add_letter(shelf)
    assert error in edit(bothends, body, status=2)
    assert json.loads(stored_body(shelf)) == CALL


@on_sqlite
@pytest.mark.parametrize(
    ("content_type", "encode"),
    [("json", msgspec.json.encode), ("x-msgpack", msgspec.msgpack.encode), ("x-yaml", msgspec.yaml.encode)],
)
def test_the_arguments_can_be_edited_in_each_safe_format(bothends, shelf, content_type, encode):
    add_letter(shelf, body=encode(CALL), content_type=f"application/{content_type}")
    assert ONLY_ARGUMENTS in edit(bothends, encode(CALL | {"task": "other"}), status=2)
    edit(bothends, new := encode(CALL | {"args": [], "kwargs": {"email": "ada@example.com"}}))
    assert stored_body(shelf) == new


@on_sqlite
def test_redacted_values_count_as_unchanged_and_are_not_quoted(bothends, shelf):
    (bothends.folder / "shop.py").write_text(SHOP.replace('Service("inventory")', 'Service("inventory", redact=["email"])'))
    add_letter(shelf)
    options = CALL["options"] | {"headers": {"email": "[redacted 2]"}}
    typed = CALL | {"args": ["[redacted 1]", 2], "options": options}
    error = edit(bothends, typed | {"options": options | {"headers": {"email": "ada"}}}, status=2)
    assert "'options' has changed" in error
    assert "example.com" not in error + bothends.out
    edit(bothends, typed)
    assert json.loads(stored_body(shelf)) == CALL | {"args": ["eve@example.com", 2]}


@on_sqlite
@pytest.mark.parametrize(
    ("old", "new", "content_type", "error"),
    [
        (pickle.dumps(CALL), pickle.dumps(CALL | {"args": []}), "application/x-python-serialize", "cannot be edited"),
        (b'{"task": "mail"}', b'{"task": "mail", "args": [], "kwargs": {}}', "application/json", "no arguments to edit"),
    ],
    ids=["pickle", "undecodable"],
)
def test_a_call_whose_arguments_cannot_be_read_can_only_be_redriven_unchanged(bothends, shelf, old, new, content_type, error):
    add_letter(shelf, body=old, content_type=content_type)
    assert error in edit(bothends, new, status=2)
    (bothends.folder / "body").write_bytes(old)
    bothends("dead", "edit", "1", "--consumer", CONSUMER, "--body", "body", "--redrive", "--yes")
    assert bytes(shelf.one("select body from {s}.parked")) == old


@on_sqlite
def test_an_invalid_edit_of_an_earlier_release_can_be_repaired(bothends, shelf):
    add_letter(shelf, call=None, body=b'{"args": [1,]}')
    edit(bothends, CALL)
    assert json.loads(stored_body(shelf)) == CALL


def test_a_task_id_finds_its_calls_in_every_state(bothends, shelf):
    add_call(shelf, "c0", "ended", note="retried", worker="w1")
    add_letter(shelf)
    add_call(shelf, "c2", "waiting", due_in_s=3600)
    add_call(shelf, "c3", "held", note="the queue is full")
    for state in ("waiting", "sent", "arrived", "started"):
        add_call(shelf, state, state, worker="w2")
    add_call(shelf, "other", "sent", task_id="t2")
    add_call(shelf, "revoked t1", "ended", task_id="", task="")
    unfinished, history = bothends("trace", "t1").split("History:")
    for text in (
        f"Failed in {CONSUMER}: dead letter 1",
        "Scheduled for the queue default (call c2)\n    due: ",
        "Held back from the queue default (call c3)\n    error: the queue is full",
        "Not sent yet to the queue default",
        "Sent to the queue default",
        "Received by w2",
        "Running now on w2",
    ):
        assert f"  mail  id=t1\n    {text}" in unfinished
    assert "Ended on w1: retried (call c0)" in history
    assert "other" not in history
    for id in ("t1", "c0", "l1"):
        entries = bothends.json("trace", id)
        assert sorted(entry["where"] for entry in entries) == ["celery call"] * 8 + ["dead letter"]
    assert bothends.json("trace", "revoked t1") == bothends.json("trace", "") == []


def test_a_task_id_finds_dead_letters_to_which_no_call_refers(bothends, shelf):
    add_letter(shelf, "old", None)
    add_letter(shelf, "edited", None, body=msgspec.json.encode(CALL))
    chained = CALL | {"options": {"task_id": "t0", "chain": [{"options": {"task_id": "t1"}}]}}
    add_letter(shelf, "earlier in the chain", None, body=json.dumps(chained).encode())
    assert sorted(entry["dead_letter"] for entry in bothends.json("trace", "t1")) == [1, 2]


def test_the_story_of_an_event_has_its_handlers_calls_and_their_retries(bothends, shelf):
    shelf.inbox("m1", "p")
    add_call(shelf, "c0", "ended", note="retried", caused_by="m1")
    add_letter(shelf)
    history = [line[24:] for line in bothends("trace", "m1").partition("History:\n")[2].splitlines()]
    assert history[1:3] == ["|  Handled by inventory.stock", "|  |  Caused mail  id=c0"]
    assert f"|  |  |  Failed in {CONSUMER}: dead letter 1, which waits for an operator" in history


def test_discarding_a_dead_letter_ends_its_call_unless_the_call_has_moved_on(bothends, shelf):
    for n in range(1, 5):
        add_letter(shelf, f"l{n}", f"c{n}")
    shelf.sql("update {s}.celery_calls set state = 'started' where id = 'c2'")
    shelf.sql("update {s}.celery_calls set letter = 'later' where id = 'c3'")
    bothends("dead", "discard", "1", "2", "3", "--consumer", CONSUMER, "--yes")
    assert calls(shelf) == {"c1": ("ended", False), "c2": ("started", True), "c3": ("dead", True), "c4": ("dead", True)}
    assert shelf.one("select count(*) from {s}.celery_calls where deadline > {in:s}", s=80_000) == 1


def test_forgetting_the_consumer_ends_the_calls_of_its_dead_letters(bothends, shelf):
    add_letter(shelf)
    add_call(shelf, "c2", "waiting")
    bothends("consumers", "forget", CONSUMER, "--unhandled", "--yes")
    assert calls(shelf) == {"c1": ("ended", False), "c2": ("waiting", True)}


@pytest.mark.parametrize("key", ["l1", "c1"])
@pytest.mark.parametrize("is_redriven", [False, True])
def test_erasing_a_dead_letter_or_its_call_erases_both(bothends, shelf, key, is_redriven):
    add_letter(shelf)
    add_letter(shelf, "l2", "c2")
    if is_redriven:
        bothends("dead", "redrive", "1", "--consumer", CONSUMER, "--detach", "--yes")
    bothends("erase", "--key", key, "--yes", status=1)
    assert calls(shelf)["c1"] == ("dead", True)
    assert bothends.json("erase", "--key", key, "--unhandled", "--yes")["not_found"] == []
    assert calls(shelf) == {"c1": ("ended", False), "c2": ("dead", True)}
    assert shelf.sql("select message_id from {s}.dead_letters where body is not null") == [("l2",)]
    assert shelf.sql("select id from {s}.parked") == []


def test_erasing_a_dead_letter_erases_the_earlier_dead_letters_of_its_call(bothends, shelf):
    add_letter(shelf, "before the redrive")
    shelf.sql("update {s}.dead_letters set state = 'done'")
    shelf.sql("delete from {s}.celery_calls")
    add_letter(shelf)
    add_letter(shelf, "l2", "c2")
    bothends("erase", "--key", "l1", "--unhandled", "--yes")
    assert shelf.sql("select message_id from {s}.dead_letters where body is not null") == [("l2",)]


def test_a_call_is_erased_by_its_id_unless_celery_has_it(bothends, shelf):
    for state in ("waiting", "held", "ended", "sent", "arrived", "started"):
        add_call(shelf, state, state, note="eve@example.com")
    add_call(shelf, "leased", "waiting")
    shelf.sql("update {s}.celery_calls set deadline = {in:s} where id = 'leased'", s=3600)
    bothends("erase", "--key", "leased", "--unhandled", "--yes", status=1)
    bothends("erase", "--key", "waiting", "--yes", status=1)
    for id in ("sent", "arrived", "started"):
        assert "wait until it has ended" in str(bothends.json("erase", "--key", id, "--unhandled", "--yes", status=1))
    bothends("erase", "--key", "waiting", "--key", "held", "--key", "ended", "--key", "base64:AP8=", "--unhandled", "--yes")
    erased = shelf.sql("select id from {s}.celery_calls where note = 'erased' and message is null and stamps is null")
    assert sorted(erased) == [("ended",), ("held",), ("waiting",)]


def stored_call(id, *args):
    body = json.dumps([args, {}, {"chord": 7}]).encode()
    return msgspec.msgpack.encode([id, "mail", "default", [[body, json.dumps({"retries": 7}), None]]])


def test_calls_that_contain_a_key_are_listed_until_they_are_erased_by_their_ids(bothends, shelf):
    def listed(*keys, status=3):
        options = [part for key in keys for part in ("--key", key)]
        return sorted(
            call["id"] for call in bothends.json("erase", *options, "--unhandled", "--yes", status=status)["task_calls"]
        )

    for id, args in {"number": [7], "name": ["Zoë"], "other": [17]}.items():
        add_call(shelf, id, "waiting")
        shelf.sql("update {s}.celery_calls set message = :message where id = :id", id=id, message=stored_call(id, *args))
    add_letter(shelf, body=json.dumps(CALL | {"args": ["/customers/7/"]}).encode())
    shelf.sql(
        "insert into {s}.inbox (consumer, source, id, state, hash, result) "
        "values (:consumer, 'celery', 'ended', 'x', :none, :result)",
        consumer=shelf.consumer(CONSUMER),
        none=b"",
        result=b'{"customer": 7}',
    )
    assert listed("7") == ["c1", "ended", "number"]
    assert listed("Zoë") == ["name"]
    assert listed("7", "c1", "ended", "number", status=0) == listed("7", status=0) == []
    assert [id for id, (_, has_content) in sorted(calls(shelf).items()) if has_content] == ["name", "other"]


def test_a_call_that_an_erased_event_has_caused_is_erased_with_its_dead_letter(bothends, shelf):
    shelf.letter("cause", b"7")
    add_letter(shelf)
    add_letter(shelf, "l2", "c2")
    shelf.sql("update {s}.celery_calls set caused_by = 'cause' where id = 'c1'")
    assert bothends.json("erase", "--key", "7", "--topic", "orders.events", "--unhandled", "--yes")["erased"]
    assert calls(shelf) == {"c1": ("ended", False), "c2": ("dead", True)}
    assert shelf.sql("select message_id from {s}.dead_letters where body is not null") == [("l2",)]
