"""Worker processes are replaced after some runs or megabytes, under real supervisors, on PostgreSQL."""

from __future__ import annotations

import json
import math
import os
import signal
import urllib.error
import urllib.parse
import urllib.request
from collections import Counter
from typing import Any

import pytest

from bothends.base.config.settings import Settings
from bothends.runtime.replacement import ProcessRecycleLimits
from tests.cli.test_processes import Project, Running, project  # noqa: F401
from tests.runtime.computing import Holding
from tests.runtime.leaking import LEAK_MB
from tests.runtime.test_computing import STAND_INS, TROUBLES, Shop, shop  # noqa: F401
from tests.runtime.test_supervisor import exists
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

# ruff: noqa: F811

PATIENT = Holding(0, timeout_s=3600.0)
CRASHES = (*TROUBLES, "run_discarded", "child_killed", "member_name_taken", "handler_still_running", "broke")


def start(shop: Shop, consumers: str, holding: Holding = PATIENT, verb: str = "run", **settings: object) -> Running:
    variables = shop.variables | {"BOTHENDS_APP": "tests.runtime.leaking:service", "HOLDING": json.dumps(holding)}
    variables |= {f"BOTHENDS_{name.upper()}": str(value) for name, value in settings.items()}
    words = [verb, "--create-topics", "--consumers", consumers]
    shop.started.append(running := Running(shop.folder, *words, watchdog=True, **variables))
    running.ready(2 if verb == "run" else 1)
    return running


def get(running: Running, path: str) -> tuple[int, str]:
    [serving] = running.lines("metrics_served")
    try:
        with urllib.request.urlopen(urllib.parse.urljoin(serving["url"], path), timeout=HANG_S) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def runs_by_process(shop: Shop) -> list[int]:
    return list(Counter(pid for *_, pid in shop.notes()).values())


def test_the_lowest_limits_of_the_services_count_and_none_is_the_default() -> None:
    assert ProcessRecycleLimits.of([Settings(), Settings()]) == ProcessRecycleLimits()
    assert ProcessRecycleLimits.of([Settings(replace_after_runs=9), Settings(replace_after_runs=7), Settings()]) == (
        7,
        math.inf,
    )
    assert ProcessRecycleLimits.of([Settings(replace_at_mb=500), Settings(replace_after_runs=7)]) == (7, 500)


def test_each_process_lowers_its_limits_by_up_to_a_tenth() -> None:
    assert ProcessRecycleLimits(1000, 600).drawn(100, 0.0) == (1000, 600)
    assert ProcessRecycleLimits(1000, 600).drawn(100, 1.0) == (900, 550)
    assert ProcessRecycleLimits().drawn(100, 0.5) == ProcessRecycleLimits()
    assert ProcessRecycleLimits(memory_mb=50).drawn(100, 0.0).memory_mb == 200


@pytest.mark.parametrize("broker", ["postgresql", pytest.param("kafka", marks=pytest.mark.needs("kafka"))])
def test_a_replacement_is_no_crash(shop: Shop, broker: str, request: pytest.FixtureRequest, topic_prefix: str) -> None:
    topic = "single"
    if broker == "kafka":
        topic = shop.variables["SINGLE"] = f"{topic_prefix}single"
        shop.variables |= {"BOTHENDS_BROKER_URL": request.getfixturevalue("kafka_url"), "BOTHENDS_GROUP_PREFIX": topic[-20:]}
    running = start(shop, "single", replace_after_runs=3, metrics_port=0, stuck_s=6)
    shop.until(lambda: get(running, "/readyz")[0] == 200)
    answers = set()

    def replaced(count: int) -> bool:
        answers.update(get(running, path) for path in ("/readyz", "/livez"))
        return len(running.lines("child_replaced")) == count and len(running.lines("ready")) == 2 + count

    for count in (1, 2, 3):
        for number in range(3):
            shop.send(topic, f"quick{count}{number}")
        shop.until(lambda count=count: replaced(count))
    assert (runs_by_process(shop), shop.said(*CRASHES), {status for status, _ in answers}) == ([3, 3, 3], [], {200})
    assert {line["member"] for line in running.lines("ready") if "member" in line} == {0}
    assert shop.sql("select count(*) from bothends.meta where name like 'start:%'") == [(1,)]
    metrics = dict(line.rsplit(" ", 1) for line in get(running, "/metrics")[1].splitlines() if not line.startswith("#"))
    assert [float(n) for name, n in metrics.items() if "messages_total" in name and "processed" in name] == [9]
    assert {float(n) for name, n in metrics.items() if "process_restarts_total" in name} == {0}
    running.stop()


def test_long_runs_finish_beside_the_successor_which_waits_for_its_own_turn(shop: Shop) -> None:
    names = ("plain", "coroutine", "calling", "awaiting")
    running = start(shop, ",".join(names), replace_after_runs=1, stop_timeout_s=0)
    slow = [(name, "waits") for name in names]
    old = shop.begin(*slow, ("plain", "quick"))
    shop.until(lambda: len(running.lines("ready")) == 3)
    quick = [(name, f"quick{number}") for name in names for number in range(8)]
    for message in quick:
        shop.send(*message)
    shop.until(lambda: len(shop.notes()) >= len(slow) + 1 + len(quick))
    assert (runs_by_process(shop), len(running.lines("replacement_waits")), exists(old)) == ([5, len(quick)], 1, True)
    (shop.folder / "held").touch()
    shop.until(lambda: len(running.lines("child_replaced")) == 2)
    messages = [*slow, ("plain", "quick"), *quick]
    assert shop.effects(len(messages)) == sorted((*message, 1) for message in messages)
    assert (shop.runs(), shop.said(*CRASHES)) == (Counter(messages), [])


def test_a_hung_call_retires_its_process_and_is_retried_when_that_has_ended(shop: Shop) -> None:
    running = start(shop, "plain,hanging", lease_s=2)
    old = shop.begin(("plain", "waits"), ("hanging", "quick"))
    running.ready(3)
    is_renewed = "select 1 from bothends.blocked_keys where lease_until > next_at + interval '4 s'"
    shop.until(lambda: shop.sql(is_renewed) or shop.runs()["hanging", "quick"] > 1)
    assert (shop.runs()["hanging", "quick"], exists(old)) == (1, True)
    (shop.folder / "held").touch()
    assert shop.until(lambda: shop.sql("select reason, attempts from bothends.dead_letters")) == [("handler_timeout", 2)]
    assert (shop.effects(1), shop.runs()) == ([("plain", "waits", 1)], {("plain", "waits"): 1, ("hanging", "quick"): 2})
    assert {line["event"] for line in shop.said(*CRASHES)} == {"handler_abandoned"}


@pytest.mark.parametrize("id", ["ignores", "blocks"])
def test_a_coroutine_that_no_timeout_ends_is_reported_and_counts_as_a_crash(shop: Shop, id: str) -> None:
    running = start(shop, "endless", app="tests.runtime.overdue:service", stop_timeout_s=0)
    old = shop.begin(("endless", id))
    [(report,)] = shop.until(lambda: shop.sql("select name from bothends.meta where name like 'stall:%'"))
    assert "it hangs in its handler (task.given " in report
    shop.until(lambda: not exists(old))
    assert (running.lines("run_overdue")[0]["key"], running.lines("retiring")[0]["limit"]) == (id, "timeout_s")
    assert shop.until(lambda: shop.sql("select 1 from bothends.runs where alone or lapses > 0"))


def test_a_coroutines_stuck_function_ends_with_its_process_before_the_retry(shop: Shop) -> None:
    start(shop, "exports", app="tests.runtime.overdue:service", lease_s=2)
    old = shop.begin(("exports", "thread"))
    shop.until(lambda: shop.runs()["exports", "thread"] == 2)
    assert not exists(old)
    shop.until(lambda: not exists(int((shop.folder / "programs").read_text())))
    assert shop.said("child_killed", "child_died") == []


def test_a_coroutines_endless_call_on_a_thread_is_reported_and_does_not_hold_up_a_stop(shop: Shop) -> None:
    running = start(shop, "exports", app="tests.runtime.overdue:service", stop_timeout_s=1)
    shop.begin(("exports", "once"))
    [(report,)] = shop.until(lambda: shop.sql("select name from bothends.meta where name like 'stall:%'"))
    assert "it hangs in its handler (task.given " in report
    running.stop()
    shop.until(lambda: not exists(int((shop.folder / "programs").read_text())))
    assert (shop.runs()["exports", "once"], shop.said("child_killed")) == (1, [])


def test_on_sqlite_each_message_of_a_backlog_runs_once_and_in_order(project: Project) -> None:
    project.place(0, 600)
    running = project.start("run", BOTHENDS_REPLACE_AFTER_RUNS="100")
    running.until(lambda: project.handled() >= 600 and running.lines("child_replaced"))
    running.stop()
    project.audit(600)
    assert [line for event in CRASHES for line in running.lines(event)] == []


def draining(shop: Shop, id: str, holding: Holding = PATIENT, **settings: object) -> tuple[Running, int]:
    running = start(shop, "plain", holding, replace_after_runs=1, **settings)
    old = shop.begin(("plain", id), ("plain", "quick"))
    running.ready(3)
    return running, old


def test_a_stop_limits_the_runs_of_a_replaced_process(shop: Shop) -> None:
    running, old = draining(shop, "waits", stop_timeout_s=1)
    running.process.send_signal(signal.SIGTERM)
    running.process.wait(HANG_S)
    assert ([line["pid"] for line in running.lines("run_discarded")], exists(old)) == ([old], False)


def test_the_death_of_a_replaced_process_is_told_and_starts_no_further_one(shop: Shop) -> None:
    running, old = draining(shop, "waits")
    os.kill(old, signal.SIGKILL)
    [died] = shop.until(lambda: running.lines("child_died"))
    assert (died["child_pid"], "delay_s" in died, running.lines("child_replaced")) == (old, False, [])
    (shop.folder / "held").touch()
    assert shop.effects(2) == [("plain", "quick", 1), ("plain", "waits", 1)]


def test_the_supervisor_stands_in_for_a_replaced_process(shop: Shop) -> None:
    running, old = draining(shop, "holds", Holding(10, timeout_s=3600.0))
    shop.hold()
    assert shop.effects(2) == [("plain", "holds", 1), ("plain", "quick", 1)]
    assert ([line["child_pid"] for line in running.lines("child_computes")], shop.said(*CRASHES)) == ([old], [])
    shop.until(lambda: shop.sql(STAND_INS) == [(0,)])


def test_a_run_without_an_inbox_keeps_its_partition_while_other_consumers_work_on(shop: Shop) -> None:
    running = start(shop, "bare,single", replace_after_runs=1)
    old = shop.begin(("bare", "waits"), ("bare", "quick"))
    shop.until(lambda: running.lines("retiring"))
    assert shop.begin(*[("single", f"quick{number}") for number in range(3)]) == old
    (shop.folder / "held").touch()
    shop.until(lambda: running.lines("child_replaced"))
    assert (shop.runs()["bare", "waits"], shop.said(*CRASHES)) == (1, [])


def test_a_leak_replaces_the_process(shop: Shop) -> None:
    running = start(shop, "single", replace_at_mb=LEAK_MB + 20)
    old = shop.begin(("single", "quick1"), ("single", "quick2"), ("single", "quick-leak"))
    shop.until(lambda: running.lines("child_replaced"))
    assert shop.begin(("single", "quick3")) != old
    assert (runs_by_process(shop), [line["limit"] for line in running.lines("retiring")]) == ([3, 1], ["replace_at_mb"])
    assert shop.said(*CRASHES, "memory_limit_too_low") == []


def test_a_memory_limit_below_a_fresh_process_is_told_and_makes_no_loop(shop: Shop) -> None:
    running = start(shop, "single", replace_at_mb=1)
    shop.begin(*[("single", f"quick{number}") for number in range(5)], ("single", "quick-leak"))
    assert (runs_by_process(shop), len(running.lines("memory_limit_too_low")) > 0) == ([6], True)
    shop.until(lambda: running.lines("child_replaced"))


def test_a_thread_that_never_ends_does_not_keep_a_replaced_process(shop: Shop) -> None:
    running = start(shop, "single", replace_after_runs=1, stop_timeout_s=0)
    old = shop.begin(("single", "quick-thread"))
    shop.until(lambda: not exists(old))
    assert ([line["child_pid"] for line in running.lines("child_killed")], shop.said("child_died")) == ([old], [])


def test_processes_that_live_for_less_than_the_grace_still_purge(shop: Shop) -> None:
    shop.start("relay", PATIENT)  # with the default grace, so it purges nothing
    running = start(shop, "single", verb="work", replace_after_runs=1, purge_grace_s=12, purge_interval_s=12)
    old = "select count(*) from bothends.audit where at < now() - interval '1 year'"
    shop.database.execute("insert into bothends.audit (at, by, verb, target) values ('2001-01-01', 'a', 'b', 'c')")
    sent: list[Any] = []

    def purged_by_a_worker() -> bool:
        if len(sent) == len(running.lines("child_replaced")):
            sent.append(shop.send("single", f"quick{len(sent)}"))
        return shop.sql(old) == [(0,)]

    shop.until(purged_by_a_worker)
