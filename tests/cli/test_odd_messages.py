"""Messages that are large, deep, or have characters that steer a terminal, in front of an operator."""

import codecs
import io
import json
import logging
import re
import sys
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bothends.cli import bodies
from bothends.cli.dead import diff
from bothends.cli.output import ask
from bothends.core.redaction import Redactor
from bothends.stores.rows import pack_headers
from bothends.telemetry import logs
from bothends.telemetry.logs import TextLogFormatter
from bothends.web.bodies import body_of

STEERING = "\x1b]0;title\x07\x1b[2J\x9b2J\u202e"
SHOWN = r"\x1b]0;title\x07\x1b[2J\x9b2J\u202e"
DEEP = {"deep": b"[" * 5000 + b"]" * 5000, "deep and wide": b"[" * 500 + b"1," * 40_000 + b"1" + b"]" * 500}


def readable_letter(shelf):
    shelf.letter()
    envelope = [("ce_id", b"m1"), ("ce_source", b"orders"), ("ce_type", b"order.created")]
    shelf.sql("update {s}.dead_letters set headers = :headers", headers=pack_headers(envelope))


def assert_inert(text):
    assert SHOWN in text
    assert not re.search("[\x07\x9b\u202e]|\x1b(?!\\[[0-9;]*m)", text)  # the colours are the command's own


@pytest.mark.slow
@pytest.mark.parametrize("terminal", [False, True])
@pytest.mark.parametrize(
    "line", ["dead list", "dead list --group fingerprint", "dead show 1", "trace m1", "dead edit 1 --body new.json --yes"]
)
def test_a_message_does_not_steer_the_terminal(bothends, shelf, project, monkeypatch, terminal, line):
    shelf.letter(body=STEERING.encode())
    shelf.sql("update {s}.dead_letters set error = :error", error=STEERING)
    (project / "new.json").write_text('{"order_id": "1"}')
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    assert_inert(bothends(*line.split()))
    assert bothends.json("dead", "list")[0]["error"] == STEERING


def test_a_question_does_not_steer_the_terminal(capsys, monkeypatch):
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    ask(f"Skip {STEERING}?", yes=False)
    assert_inert(capsys.readouterr().err)


def test_a_traceback_in_a_text_log_does_not_steer_the_terminal():
    record = logging.makeLogRecord({"name": "shop", "msg": "failed", "exc_info": (ValueError, ValueError(STEERING), None)})
    assert_inert(TextLogFormatter().format(record))


@pytest.mark.slow
def test_a_body_with_unusual_characters_is_shown_as_text(bothends, shelf):
    text = "12\u00a0kg, Stra\u00ad\u00dfe, \U0001f469\u200d\U0001f4bb, \ufffd"
    shelf.letter(body=f"{text}\x9b\u202e".encode())
    assert rf"{text}\x9b\u202e" in bothends("dead", "show", "1")
    assert body_of(text.encode())["text"] == text


def test_an_edit_that_changes_nothing_leaves_a_tombstone(bothends, shelf, monkeypatch):
    shelf.letter(body=None)
    monkeypatch.setenv("VISUAL", "true")
    assert not bothends.json("dead", "edit", "1")["changed"]
    assert shelf.one("select body from {s}.dead_letters") is None


@pytest.mark.slow
@pytest.mark.parametrize("shape", DEEP)
def test_deep_json_is_shown_as_it_is(bothends, shelf, shape):
    shelf.letter(body=DEEP[shape])
    assert "[" * 100 in bothends("dead", "show", "1")
    tracemalloc.start()
    try:
        assert body_of(DEEP[shape])["format"] == "text"
        assert tracemalloc.get_traced_memory()[1] < 10_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_deep_json_as_a_new_body_is_refused_for_a_redrive(bothends, shelf, project):
    readable_letter(shelf)
    levels = 1_000_000  # Python 3.14 reads as many as its stack holds
    (project / "new.json").write_bytes(b'{"order_id":"1","more":' + b"[" * levels + b"]" * levels + b"}")
    bothends("dead", "edit", "1", "--body", "new.json", "--redrive", "--yes", status=2)
    assert "nothing was changed" in bothends.err


def test_a_byte_order_mark_is_no_part_of_a_new_body(bothends, shelf, project):
    readable_letter(shelf)
    (project / "new.json").write_text('{"order_id": "1"}', "utf-8-sig")
    assert bothends.json("dead", "edit", "1", "--body", "new.json", "--yes")["problem"] is None
    assert shelf.one("select body from {s}.dead_letters") == b'{"order_id": "1"}'


def test_a_body_with_a_byte_order_mark_is_redacted_and_shown_as_json():
    body, redactor = codecs.BOM_UTF8 + b'{"email":"ada@x","n":1}', Redactor(["email"])
    assert redactor.quoting(body, [])("no ada@x") == "no [redacted]"
    assert json.loads(redactor.body(body)) == {"email": "[redacted]", "n": 1}
    assert redactor.restored(body, redactor.editable(body).replace(b":1", b":2")) == b'{"email":"ada@x","n":2}'
    assert body_of(body)["format"] == "json"


def test_a_long_name_is_not_read_again_for_each_value_below_it():
    paths = []
    redactor = Redactor([lambda path, text: paths.append(path) or text])
    body = json.dumps({"n" * 1000: "shown", "n" * 1001: list(range(100, 200))}).encode()
    assert list(json.loads(redactor.body(body)).values()) == ["shown", ["[redacted]"] * 100]
    assert paths == ["n" * 1000]


@pytest.mark.slow
@pytest.mark.parametrize("source", ["new.json", "-"])
def test_a_new_body_has_a_limit(bothends, shelf, project, monkeypatch, source):
    shelf.letter()
    monkeypatch.setattr(bodies, "BODY_MAX", 20, raising=False)
    for size, status in ((21, 2), (20, 0)):
        body = b'{"order_id": "1"}'.ljust(size)
        (project / "new.json").write_bytes(body)
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(body)))
        bothends("dead", "edit", "1", "--body", source, "--yes", status=status)
        assert ("larger than 20 bytes" in bothends.err) == bool(status)


def steps_of(function, *arguments):
    """Counts the lines of Python that a call runs."""
    count, before = 0, sys.gettrace()

    def counted(*_):
        nonlocal count
        count += 1
        return counted

    sys.settrace(counted)
    try:
        function(*arguments)
    finally:
        sys.settrace(before)
    return count


def test_the_cost_of_a_diff_is_linear():
    def cost(count):
        return steps_of(diff, *("".join(f"item {n}\n{side} {n}\n" for n in range(count)).encode() for side in "ab"))

    assert cost(600) < 5 * cost(150)


def test_the_diff_of_a_large_body_has_only_what_changed():
    old = [line for n in range(500) for line in ("{", f'"sku": {n},', '"count": 1', "},")]
    new = [*old[:10], '"count": 2', *old[11:1000], "more", *old[1000:1990], *old[1991:]]
    lines = diff("\n".join(old).encode(), "\n".join(new).encode())
    assert [line for line in lines[2:] if line[0] in "+-"] == ['-"count": 1', '+"count": 2', "+more", '-"count": 1']


@pytest.mark.slow
@given(*[st.text("abc", max_size=30)] * 2, st.sampled_from([1, 25]))
def test_a_diff_turns_the_old_body_into_the_new(old, new, times):
    old, new, made, at = old * times, new * times, "", 0
    for line in diff("\n".join(old).encode(), "\n".join(new).encode())[2:]:
        if hunk := re.match(r"@@ -(\d+)(,0)?", line):
            start = int(hunk[1]) - (not hunk[2])
            made, at = made + old[at:start], start
            continue
        assert line[0] == "+" or old[at] == line[1]
        made, at = made + line[1] * (line[0] != "-"), at + (line[0] != "+")
    assert made + old[at:] == new


def test_a_reason_does_not_steer_the_terminal_from_a_metric(bothends, shelf):
    bothends("topics", "create")
    shelf.letter(reason=STEERING)
    assert_inert(bothends("metrics").replace("\\\\", "\\"))


def test_a_message_steers_no_terminal_and_forges_no_line_in_the_applications_own_log(caplog):
    with logs.LogFieldsContext(dict, lambda text: text.replace("two\nlines", "[redacted]")):
        logs.get("worker").warning("run_failed", id=STEERING, error="no\nERROR forged", key="two\nlines")
    [record] = caplog.records
    assert_inert(record.getMessage())
    assert record.getMessage().endswith(r"error=no\nERROR forged key=[redacted]")
    assert record.id == STEERING


@pytest.mark.slow
def test_a_body_that_is_cut_is_not_said_to_be_whole(bothends, shelf):
    whole, cut = (str(shelf.letter(f"m{size}", body=b"a" * size)) for size in (100_000, 100_001))
    assert [bothends.json("dead", "show", number)["body_cut"] for number in (whole, cut)] == [False, True]
    assert "shows the whole body" in bothends("dead", "show", whole)
    assert "shows the whole body" not in bothends("dead", "show", cut)
