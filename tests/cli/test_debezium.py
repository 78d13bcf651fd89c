"""What the command line, the metrics and the dashboard show of an outbox that Debezium reads."""

# ruff: noqa: F811

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from bothends import cli
from bothends.admin.forecasting import totals
from bothends.admin.hooks import StatusHooks
from bothends.admin.metrics import gauges
from bothends.web.formats import _templates
from tests.engine.relay.test_debezium import add, database, status  # noqa: F401

pytestmark = pytest.mark.slow


def test_what_waits_for_debezium_is_not_shown_as_nothing(
    database: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    add(database, "a", "b")
    (tmp_path / "debezium_shop.py").write_text(f"from bothends import Service\nshop = Service('shop', database={database!r})")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert cli.run(["status", "debezium_shop"]) == 0
    said = capsys.readouterr().out
    assert "drained;" not in said
    assert ": 0 waiting for a relay, " in said
    assert ", Debezium has not confirmed 2; " in said
    numbers = {"outboxes": [status(database)], "consumers": []}
    assert (numbers["outboxes"][0]["drain_s"], totals(numbers)["waiting"]) == (None, 2)
    no_console: Any = None  # only consumers need one
    shown = {metric for metric, *_ in gauges(no_console, numbers, StatusHooks())}
    assert "outbox_troubles" in shown
    assert not shown & {"outbox_pending", "outbox_oldest_age_seconds", "outbox_drain_seconds"}
    card = _templates().from_string("{% import 'parts.html' as ui %}{{ ui.outbox(one) }}").render(one=numbers["outboxes"][0])
    assert "Not confirmed by Debezium: <b>2</b>" in card
    assert "no relay" not in card
