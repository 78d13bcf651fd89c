"""Every line of the product is an event: a short constant name, by which lines can be grouped, and fields for the rest."""

import ast
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from bothends.telemetry import logs

pytestmark = pytest.mark.slow

SOURCE = Path(__file__).parents[2] / "src" / "bothends"
LEVELS = {"debug", "info", "warning", "error", "critical", "exception", "log"}
RESERVED = set(vars(logging.makeLogRecord({}))) | {"message", "asctime", "event", "level", "at", "extra"} | logs._NEVER
EVENT = re.compile(r"[a-z][a-z0-9]*(_[a-z0-9]+){0,4}")


def calls() -> Iterator[tuple[str, ast.Call]]:
    """Where something is logged, and the call."""
    for path in SOURCE.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute) or node.func.attr not in LEVELS:
                continue
            if isinstance(node.func.value, ast.Name) and node.func.value.id.lower().strip("_") in ("log", "logger", "logging"):
                yield f"{path.relative_to(SOURCE)}:{node.lineno}", node


def test_log_events_have_constant_names_and_fields() -> None:
    found = list(calls())
    assert len(found) > 50
    for where, call in found:
        event = call.args[0] if len(call.args) == 1 else None
        assert isinstance(event, ast.Constant), f'{where}: write log.info("event_name", field=value), without positional values'
        assert EVENT.fullmatch(str(event.value)), f"{where}: {event.value!r} is no event's name, such as run_failed"
        names = {keyword.arg for keyword in call.keywords if keyword.arg and keyword.arg != "exc_info"}
        assert not names & RESERVED, f"{where}: these fields have another meaning in log lines: {names & RESERVED}"


def test_loggers_are_made_in_one_place() -> None:
    """Elsewhere a line would have neither an event's name nor the fields of the message that is handled."""
    makers = {path.relative_to(SOURCE).as_posix() for path in SOURCE.rglob("*.py") if "getLogger" in path.read_text()}
    assert makers == {"telemetry/logs.py", "explorer/world/clock.py"}
