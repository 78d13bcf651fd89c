"""The reference pages against the code that they describe."""

import pkgutil
import re

import pytest

from bothends import errors
from bothends.base.codecs.cloudevents import ATTRIBUTES, pack_attributes
from bothends.base.codecs.outbox_rows import LIMITS
from bothends.base.config.settings import reference as settings_reference
from bothends.base.config.urls import SCHEMES
from bothends.engine.handling.transactions.dead_letter_topic import HEADERS
from tests.base.events.wire import to_headers
from tests.docs.command_line import commands, options_of
from tests.docs.command_line import reference as command_line_reference
from tests.docs.pages import ROOT

REFERENCE = ROOT / "docs" / "reference"
RAISED = [getattr(errors, name) for name in errors.__all__ if name not in ("Blame", "BothendsError")]


def rows(page: str, heading: str | None = None) -> list[list[str]]:
    """The cells of every table row of a page, or of one section of it."""
    text = (REFERENCE / page).read_text("utf-8")
    if heading is not None:
        text = re.split(r"^## ", text.split(f"\n## {heading}\n", 1)[1], maxsplit=1, flags=re.MULTILINE)[0]
    lines = [line for line in text.splitlines() if line.startswith("|") and not line.startswith("| ---")]
    return [[cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines]


def named(cells: list[list[str]]) -> set[str]:
    return {name for row in cells for name in re.findall(r"`([^`]+)`", row[0])}


def test_settings_are_as_the_table_says() -> None:
    page = (REFERENCE / "settings.md").read_text("utf-8")
    assert page == settings_reference(), "python -m bothends.base.config.settings > docs/reference/settings.md"


def test_the_command_line_is_as_it_says() -> None:
    page = (REFERENCE / "command-line.md").read_text("utf-8")
    assert page == command_line_reference(), "python -m tests.docs.command_line > docs/reference/command-line.md"


def test_each_command_names_all_its_options_and_each_option_has_a_meaning() -> None:
    page = command_line_reference()
    for name, command in commands():
        section = re.split(rf"# `{name}[ `]", page)[1].split("\n#")[0]
        assert options_of(command) - set(re.findall(r"`(-[\w-]+)", section)) == {"--help"}, name
    assert re.findall(r"^\| (`.*`) \|  \|$", page, re.MULTILINE) == []
    assert page.count("| `--app APP` |") == 1


@pytest.mark.parametrize("error", RAISED, ids=lambda e: e.__name__)
def test_each_error_has_its_row_and_its_blame(error: type[Exception]) -> None:
    [row] = [row for row in rows("errors.md") if row[0] == f"`{error.__name__}`"]
    if error is errors.PublishError:
        assert row[1] == "broker, topic or message"
    elif issubclass(error, errors.BothendsError):
        assert row[1] == error.blame.value
        assert all(row)
    else:
        assert len(row) == 2


def test_no_row_names_an_error_that_is_none() -> None:
    there = {error.__name__ for error in RAISED}
    camel = {name for name in named(rows("errors.md")) if re.fullmatch(r"(?:[A-Z][a-z]+)+", name)}
    assert camel <= there


def test_every_blame_is_named() -> None:
    text = (REFERENCE / "errors.md").read_text("utf-8")
    [sentence] = re.findall(r"The possible values are [^.]*", " ".join(text.split()))
    assert re.findall(r"`([a-z]+)`", sentence) == [blame.value for blame in errors.Blame]


def test_reasons_are_those_that_the_code_gives() -> None:
    """Every reason on the page stands as a string in the source, and the reasons of consuming are all on the page."""
    source = "\n".join(path.read_text("utf-8") for path in (ROOT / "src").rglob("*.py"))
    listed = named(rows("errors.md", "Dead letter reasons")) | named(rows("errors.md", "Events that the broker refused"))
    assert {reason for reason in listed if f'"{reason}"' not in source} == set()
    consuming = (ROOT / "src/bothends/core/consuming.py").read_text("utf-8")
    given = set(re.findall(r'return "([a-z_]+)", (?:True|False)', consuming)) | {"worker_lost", "outcome_unknown"}
    assert given <= listed


def test_the_headers_are_those_on_the_wire() -> None:
    written = to_headers(
        "id",
        "source",
        "type",
        "2026-01-01T00:00:00Z",
        1,
        b"key",
        "application/json",
        pack_attributes(dict.fromkeys(ATTRIBUTES, "x")),
        None,
    )
    assert named(rows("envelope.md", "Headers")) == {name for name, _ in written}


def test_the_headers_of_dead_letters() -> None:
    assert named(rows("envelope.md", "Dead letter headers")) == set(HEADERS)


def constant(name: str) -> int:
    return int(pkgutil.resolve_name(f"bothends.{name}"))


def test_the_limits_are_those_of_the_code() -> None:
    """Each row that has a constant is compared with it. The rows without one are listed as None."""
    found = {row[0]: int(re.findall(r"\d[\d,]*", row[1])[0].replace(",", "")) for row in rows("limits.md") if row[1] != "Limit"}
    expected = {
        "Body, key and headers together": LIMITS.event_bytes,
        "Key": LIMITS.key_bytes,
        "Topic name": LIMITS.topic_chars,
        "Type": LIMITS.type_chars,
        "Id, source or content type": LIMITS.id_chars,
        "Header name": LIMITS.header_name_chars,
        "Number of headers": LIMITS.headers,
        "Subject or correlation id": LIMITS.attribute_bytes,
        "`delay` or `deliver_at`": LIMITS.delay.days,
        "Key and headers on RabbitMQ": constant("brokers.rabbitmq.messages._HEADERS_MAX"),
        "Whole event on SQS": SCHEMES["sqs"].size.bytes,
        "Whole event on Service Bus": SCHEMES["servicebus"].size.bytes,
        "Key and headers on Service Bus": SCHEMES["servicebus"].size.head_bytes,
        "Key and headers on Pub/Sub": SCHEMES["pubsub"].size.head_bytes,
        "Key and headers on MQTT": SCHEMES["mqtt"].size.head_bytes,
        "Result of a `ctx.once` call": constant("engine.handling.running.once.RESULT_MAX"),
        "Result stored through `service.inbox`": constant("inbox.RESULT_MAX"),
        "One-line error text of a failed message": constant("core.error_texts.ERROR_MAX"),
        "`id` of an `ask` call": constant("service.requests.request._ID_BYTES_MAX"),
        "`timeout_s` of an `ask` call": constant("service.requests.request._TIMEOUT_MAX_S"),
        "A service's waiting `ask` calls in one process": constant("service.requests.caller.IN_FLIGHT_MAX"),
        "Request body of an idempotent HTTP route": None,
        "Response body of an idempotent HTTP route": constant("endpoints.calls.RESPONSE_MAX"),
        "Idempotency key of an HTTP or gRPC request": None,
        "Id of an incoming webhook": None,
        "One redrive from the command line": constant("admin.dead_letters.LIST_MAX"),
        "One redrive from the dashboard": constant("engine.repairs.redrive_jobs.JOB_MAX"),
        "Counts of parked messages or their keys": constant("stores.operations.queries.SCAN_MAX"),
        "Other counts, except lag and open dead letters in `bothends status`": constant("stores.operations.queries.COUNT_MAX"),
        "Body that `bothends dead show` prints": constant("cli.dead_screen._BODY_MAX"),
        "New body for `bothends dead edit` or `bothends keys replace`": constant("cli.bodies.BODY_MAX"),
        "Body that the dashboard displays": constant("web.bodies.SHOWN_MAX"),
        "The dashboard's CSV export": constant("admin.dead_letters.LIST_MAX"),
        "Records of each partition that the dashboard searches": constant("admin.redrive_preview.QUICK_READ_MAX"),
        "Dead letters in the dashboard's preview of a redrive": None,
        "Records of each partition that a redrive reads to check the order": constant("engine.repairs.redrive.READ_MAX"),
        "A database query in the dashboard": None,
        "A dashboard login": None,
        "Message body": constant("core.redaction.BODY_MAX"),
        "Error text or log line": constant("core.redaction.SEARCHED_MAX"),
        "Nested field names that lead to a value": constant("core.redaction._PATH_MAX"),
        "Names that one task call hides": constant("core.redaction._OWN_NAMES_MAX"),
        "Newer events with the same key as a [resent event](../how-to/lost-events.md)": constant(
            "features.lost_events.resend_rows.OTHERS_MAX"
        ),
        "Records that `bothends consumers reset` skips": constant("admin.resets.LOOKED_AT_MAX"),
        "An event's wait in the outbox during a restore, upgrade or failover, or before `--adopt`": constant(
            "stores.restores.RECENT_S"
        ),
    }
    assert found == {row: found[row] if limit is None else limit for row, limit in expected.items()}
