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


def test_the_limits_are_those_of_the_code() -> None:
    """Rows are in the order of these constants. None stands for a limit that has no constant."""
    found = [int(re.findall(r"\d[\d,]*", row[1])[0].replace(",", "")) for row in rows("limits.md") if row[1] != "Limit"]
    constants = [
        "engine.handling.running.once.RESULT_MAX",
        "core.error_texts.ERROR_MAX",
        "service.requests.request._ID_BYTES_MAX",
        "service.requests.request._TIMEOUT_MAX_S",
        "service.requests.caller.IN_FLIGHT_MAX",
        "inbox.RESULT_MAX",
        None,
        "endpoints.calls.RESPONSE_MAX",
        None,
        None,
        "brokers.rabbitmq.messages._HEADERS_MAX",
        "brokers.rabbitmq.messages._SHORT_MAX",
        "brokers.rabbitmq.publishing._PUBLISHERS_MAX",
        None,
        *[None] * 6,
        "core.redaction.BODY_MAX",
        "core.redaction.SEARCHED_MAX",
        "core.redaction._PATH_MAX",
        "base.config.resolving._FILE_MAX",
        "cli.bodies.BODY_MAX",
        "cli.dead_screen._BODY_MAX",
        "admin.diffs._EXACT_MAX",
        "stores.operations.queries.SCAN_MAX",
        "stores.operations.queries.COUNT_MAX",
        "admin.dead_letters.LIST_MAX",
        "stores.common.running.MARKERS_MAX",
        "engine.repairs.redrive_jobs.JOB_MAX",
        "web.inputs.REQUEST_MAX",
        "web.bodies.SHOWN_MAX",
        "admin.dead_letters.LIST_MAX",
        "web.views._READ_MAX",
        *[None] * 5,
        "features.lost_events.resend_rows.OTHERS_MAX",
        None,
        "admin.resets.LOOKED_AT_MAX",
        "stores.restores.RECENT_S",
        None,
        None,
        "django.testing_orm._CALLBACKS_MAX",
    ]
    written = {name: number for name, number in zip(constants, found[9:], strict=True) if name}
    assert written == {name: pkgutil.resolve_name(f"bothends.{name}") for name in written}
    sqs, service_bus, pubsub, mqtt = (SCHEMES[name].size for name in ("sqs", "servicebus", "pubsub", "mqtt"))
    assert found[23:28] == [sqs.bytes, service_bus.bytes, service_bus.head_bytes, pubsub.head_bytes, mqtt.head_bytes]
    assert [found[28], found[-3]] == [
        pkgutil.resolve_name("bothends.brokers.database._KEEP_MAX_S") / 86_400,
        LIMITS.event_bytes,
    ]
    assert found[:9] == [
        LIMITS.event_bytes,
        LIMITS.key_bytes,
        LIMITS.topic_chars,
        LIMITS.type_chars,
        LIMITS.id_chars,
        LIMITS.header_name_chars,
        LIMITS.headers,
        LIMITS.attribute_bytes,
        LIMITS.delay.days,
    ]
