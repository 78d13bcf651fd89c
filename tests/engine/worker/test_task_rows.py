"""The rows of tasks with results, where a purge meets an operator."""

from __future__ import annotations

import pytest

from bothends.core.begun import history_with_undone_run
from bothends.stores.common import tasks
from bothends.stores.steps import Sql, SqlResult, drive
from tests.engine.worker.conftest import TOPIC, Desk

pytestmark = pytest.mark.slow


def test_a_call_that_is_redriven_while_a_purge_looks_at_it_still_runs(desk: Desk) -> None:
    admin, inbox = desk.store.admin, desk.table("inbox")
    desk.declare(lambda event, ctx: None).deliver(desk.record("redriven"))
    call = tasks.TaskCallRow("redriven", "orders", desk.consumer.name, TOPIC, "{}")
    desk.run(tasks.add(admin, call, unique_key=None, after_s=0.0, keep_s=-1.0))
    desk.sql(f"update {inbox} set state = 'x' where id = 'redriven' returning id")

    def then_redriven(statement: Sql) -> SqlResult:
        result = desk.connection.execute(statement)
        desk.sql(f"update {inbox} set state = 'k' where id = 'redriven' returning id")
        return result

    drive(tasks.check_due(admin, 10, lost_s=3_600.0), then_redriven)
    assert desk.run(tasks.begin(admin, call.source, call.id))


def test_a_run_that_was_undone_is_no_failed_attempt(desk: Desk) -> None:
    def fail(event: object, ctx: object) -> None:
        raise ValueError

    desk.declare(fail).deliver(desk.record("undone", None))
    history = history_with_undone_run("[]", attempt=1)
    desk.sql(
        f"update {desk.table('parked')} set attempts = 0, history = :history where id = 'undone' returning id", history=history
    )
    call = tasks.TaskCallRow("undone", "orders", desk.consumer.name, TOPIC, "{}")
    assert desk.run(tasks.progress_of(desk.store.admin, call)) == tasks.DjangoTaskStatusRecord("waiting", 0, [])
    assert not desk.run(tasks.is_parked_and_not_begun(desk.store, call))
