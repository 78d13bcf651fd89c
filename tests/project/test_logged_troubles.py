"""What workers and relays log as an error or a lasting warning must also reach ``health``. Decide it here for each new line."""

import ast
from pathlib import Path

import pytest

import bothends

pytestmark = pytest.mark.slow

SOURCE = Path(bothends.__file__).parent
LOGGING = (
    "brokers",
    "engine/handling",
    "engine/relay",
    "engine/worker",
    "features/first_release",
    "features/jobs/planning.py",
    "features/limits/counters.py",
    "features/limits/gate.py",
    "features/limits/uses.py",
    "features/lost_events",
    "features/outages/gate.py",
    "features/requests/replies.py",
    "features/sagas/withdrawal.py",
    "features/timers/firing.py",
    "runtime",
    "telemetry/outages.py",
)
FINDING = (
    "admin/health.py",
    "admin/lag.py",
    "admin/status.py",
    "admin/troubles.py",
    "engine/worker/stall_detector.py",
    "features/*/status_hooks.py",
    "features/lost_events/missing_events.py",
    "stores/timers/timer_problems.py",
    "stores/troubles.py",
)

FINDINGS = {
    "broke": "worker_stopped relay_stopped",
    "broker_failed_over": "broker_lost_events",
    "cannot_start": "no_worker no_relay",
    "child_died": "crashing no_worker no_relay",
    "child_not_ready": "no_worker no_relay",
    "child_silent": "crashing no_worker no_relay",
    "consumer_shared": "consumer_shared",
    "engine_broke": "stalled",
    "event_dead": "dead_events",
    "events_lost": "slot_lost",
    "events_missing": "events_missing",
    "handler_abandoned": "dead_letters stalled",
    "log_not_read": "relay_polls",
    "loop_stuck": "stalled outbox_late",
    "member_stopped": "position_lost worker_stopped relay_stopped",
    "message_dead": "dead_letters",
    "no_subscriber": "topic_unavailable",
    "not_ready": "no_worker no_relay unreachable",
    "not_verified": "not_verified",
    "on_dead_failed": "dead_letters",
    "run_overdue": "stalled",
    "outage_began": "unreachable worker_cut_off relay_trouble stalled",
    "outage_lasts": "unreachable worker_cut_off relay_trouble stalled",
    "publication_missing": "relay_polls",
    "publish_failed": "outbox_late",
    "refused": "refused worker_cut_off topic_unavailable",
    "relay_handed_over": "relay_trouble",
    "session_lost": "topic_lost",
    "slot_missing": "no_relay",
    "slot_not_dropped": "slot",
    "slot_over_budget": "relay_polls",
    "timer_refused": "timers_refused",
    "timers_not_fired": "timers_overdue",
    "system_unavailable": "system_unavailable",
    "too_many_handlers_stuck": "stalled",
    "too_much_parked": "parked_full",
    "topic_made_anew": "topic_lost",
    "topic_not_created": "topic_unavailable",
    "topic_unavailable": "topic_unavailable",
}
"""The kinds of findings that show what a line tells, if it lasts."""
PASSING = {
    "batch_failed",
    "child_killed",
    "connection_refused",
    "database_restored",
    "failures_repeated",
    "fewer_connections",
    "frozen_worker_ended",
    "handler_holds_sqlite",
    "handler_still_running",
    "events_expired_while_forgotten",
    "job_runs_missed",
    "leases_not_renewed",
    "long_run_not_noted",
    "member_name_taken",
    "not_drained",
    "on_dead_skipped",
    "pipeline_failed",
    "positions_not_stored",
    "record_not_read",
    "redrive_interrupted",
    "redrive_refused",
    "relay_fenced",
    "replacement_waits",
    "reply_undeliverable",
    "request_expired",
    "retry_topic_missing",
    "run_discarded",
    "run_failed",
    "slot_recreated",
    "step_withdrawn",
    "stopped",
}
"""Warnings about one moment, after which the work goes on."""
WARNINGS = {
    "deadlocks",
    "group_used_from_another_address",
    "handlers_wait_for_connections",
    "handlers_wait_for_lock",
    "manifest_unreadable",
    "not_purged",
    "workers_not_watched",
}
"""Lasting warnings that keep no message waiting. ``health`` shows each under its own name, and stays green."""
ONLY_LOGGED = {
    "after_commit_not_called",
    "circuit_value_unreadable",
    "memory_limit_too_low",
    "never_replaced",
    "protobuf_unchecked",
}
"""Tell of a check that was left out for a type of message, or of a setting or listener that ``doctor`` reports or that is
not applied as given."""


def _nodes(places: tuple[str, ...]) -> list[ast.AST]:
    by_place = {place: list(SOURCE.glob(place if place.endswith(".py") else f"{place}/**/*.py")) for place in places}
    assert [place for place, files in by_place.items() if not files] == [], "these have moved"
    files = [file for files in by_place.values() for file in files]
    return [node for file in files for node in ast.walk(ast.parse(file.read_text()))]


def test_each_error_and_each_lasting_warning_has_a_finding() -> None:
    logged = {
        (node.func.attr, node.args[0].value)
        for node in _nodes(LOGGING)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Attribute)
        and node.args
        and node.func.attr in ("warning", "error", "critical")
        and isinstance(node.args[0], ast.Constant)
        and ast.unparse(node.func.value).lower().endswith("log")
    }
    assert {event for level, event in logged if level != "warning"} - set(FINDINGS) == set()
    assert {event for _, event in logged} == {*FINDINGS, *PASSING, *WARNINGS, *ONLY_LOGGED}


def test_the_findings_exist_and_the_warnings_are_documented() -> None:
    texts = {node.value for node in _nodes(FINDING) if isinstance(node, ast.Constant)}
    assert {kind for kinds in FINDINGS.values() for kind in kinds.split()} - texts == set()
    made = {
        argument.value
        for node in _nodes((*LOGGING, "admin/warnings.py"))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "HealthProblem"
        for argument in node.args
        if isinstance(argument, ast.Constant)
    }
    assert WARNINGS - made == set()
    page = (Path(__file__).parents[2] / "docs/reference/health.md").read_text()
    assert [event for event in WARNINGS | ONLY_LOGGED if f"`{event}`" not in page] == []
