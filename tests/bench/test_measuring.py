"""The smallest run of each bench against the real services: the keys that the page and others read."""

from __future__ import annotations

import importlib
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import psycopg
import pytest

from bench import __main__ as command
from bench import brokers, children, consumers, enqueue, files, growth, page, places
from bench.__main__ import NAMES
from bench.backlog import growth as memory_growth
from bench.backlog import rates
from bench.children import Sample, child
from bench.kill import KINDS, LEFT
from bench.network import CASES
from bench.peers.rounds import Sizes
from bench.replicas.wire import wire
from bench.sections import SECTIONS
from bench.shop import BODY, backlog, publish, records, sales
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.releases.listed import BY_VERSION
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.durable, pytest.mark.slow]

FIGURES = {
    "health": {
        f"{place}_{size}_{name}"
        for place in ("broker", "limit")
        for size in ("few", "many")
        for name in ("statements", "blocks")
    },
    "idempotency": {"bare_us", "by_hand_us", "inbox_us", "copy_us", "ratio", "ask_ms"},
    "latency": {
        f"{source}_{name}"
        for source in ("poll", "wal", "message")
        for name in ("rate_per_s", "p50_ms", "p99_ms", "max_ms", "with_commit_p50_ms", "with_commit_p99_ms", "commit_p50_ms")
    }
    | {"wake_p50_ms", "wake_p99_ms"},
    "worker": {
        broker + name.format(members)
        for broker, members in (("", 1), ("rabbitmq_", 1), ("redis_", 1), ("", 2))
        for name in (
            "one_by_one_{}_per_s",
            "worker_{}_per_s",
            "worker_pipeline_{}_per_s",
            "worker_batch_{}_per_s",
            "ratio_{}",
            "ratio_pipeline_{}",
            "ratio_batch_{}",
        )
    },
    "enqueue": {
        "bare_us",
        "bare+trip_us",
        "add_us",
        "pipelined_bare_us",
        "pipelined_add_us",
        "add_over_trip",
        "add_over_bare",
        "pipelined_add_over_bare",
        "message_us",
        "pipelined_message_us",
        "message_over_trip",
        "message_over_bare",
        "pipelined_message_over_bare",
        "bare+insert_us",
        "add_over_insert",
    },
    "tasks": {f"bothends_{what}" for what in ("per_s", "enqueue_ms", "caller_cpu_ms", "worker_cpu_ms")},
    "deliveries": {
        *(
            f"{name}_{traffic}_{what}"
            for name in ("plain", "loop")
            for traffic in ("simultaneous", "spread")
            for what in ("worker_ms", "server_ms", "switches", "threads")
        ),
        *(f"{name}_{traffic}_statements" for name in ("plain", "loop") for traffic in ("simultaneous", "spread")),
        *("plain_burst_per_s", "many_consumers_threads"),
        *("plain_busy_worker_ms", "plain_busy_over_quiet"),
        "pooled_server_s_per_min",
    },
    "distance": {
        *(f"at_10_bothends_{what}" for what in ("per_s", "backlog_trips", "single_ms", "single_trips")),
        *(f"{start}_{what}" for start in ("first_start", "restart") for what in ("s", "trips")),
        "health_statements",
    },
    "sagas": {"bothends_per_s", "bothends_alone_ms", "poll_alone_ms", "wal_alone_ms", "poll_over_wal"},
    "idle": {"hot_per_s", *(f"{broker}_{what}" for broker in ("kafka", "mqtt") for what in ("cpu_ms", "switches"))},
    "urgent": {"wait_s", "longest_s"},
    "limits": {
        *("refused_percent", "calls_per_s", "most_running", "slot_free_leases", "others_s", "others_on_kafka_s"),
        *("tenant_per_s", "none_us", "rate_us", "tenant_us"),
    },
    "failing_key": {"healthy_per_s", "failing_per_s", "healthy_p99_ms", "failing_p99_ms", "throughput_ratio", "p99_ratio"},
    "backlog": {"small_per_s", "large_per_s", "slowest_window_per_s", "rss_max_mb", "rss_growth_mb", "ratio"},
    "pinned": {
        *(
            f"{when}_{what}"
            for when in ("before", "last")
            for what in (
                "claim_p50_ms",
                "claim_p99_ms",
                "settle_p50_ms",
                "lease_p50_ms",
                "confirmed_p50_ms",
                "confirmed_p99_ms",
                "empty_p50_ms",
                "claim_cpu_us",
                "relay_cpu_us",
            )
        ),
        "claim_p50_ratio",
        "claim_p99_ratio",
        "claim_cpu_ratio",
        "settle_p50_ratio",
        "server_cpu_s",
        "outbox_kb",
        "relay_progress_kb",
        "relays_kb",
        "relay_lanes_kb",
        "relays_dead",
    },
    "kill": {
        *(
            f"{kind}_{what}"
            for kind in ("relay", "worker_supervisor", LEFT)
            for what in ("p50_ms", "p99_ms", "p100_ms", "gap_s")
        ),
        "calm_p50_ms",
        "calm_p99_ms",
        "longest_gap_s",
        "longest_gap_left_s",
        "doubled",
    },
    "rebalance": {
        *(
            f"{end}_{what}"
            for end in ("stopped", "killed")
            for what in ("events", "duplicates", "per_million", "p50_ms", "p99_ms", "max_ms")
        ),
        "doubled",
    },
    "embedded": {"add_alone_per_s", "add_together_per_s", "relay_per_s", "worker_per_s"},
    "upgrade": {"rewrite_s", "postgresql_s", "ratio", "sqlite_s", "check_ms"},
    "check": {"celery_s", "django_s", "fastapi_s", "sqlite_s"},
    "brokers": {
        *(
            f"{broker}_{step}_{what}"
            for broker in ("postgresql", "kafka", "redis", "rabbitmq", "mqtt")
            for step in ("publish", "read")
            for what in ("adapter_per_s", "adapter_cpu_us", "bare_per_s", "bare_cpu_us", "ratio")
        ),
        *(f"{cloud}_{what}" for cloud in ("sqs", "pubsub", "servicebus") for what in ("requests", "requests_ratio")),
        "sqs_idle_requests",
        "servicebus_idle_requests",
    },
    "dashboard": {"page_ms", "page_p99_ms", "after_start_ms"},
    "peers": {
        f"{peer}_{what}"
        for peer in ("raw", "ours-poll", "one-by-one")
        for what in (
            "drain_per_s",
            "live_per_s",
            "live_warm_per_s",
            "written_per_s",
            "p50_ms",
            "p99_ms",
            "cpu_s",
            "postgresql_cpu_s",
            "kafka_cpu_s",
            "rss_mb",
            "swapped",
            "again",
        )
    }
    - {
        "raw_postgresql_cpu_s",
        "raw_live_per_s",
        "raw_live_warm_per_s",
        "raw_written_per_s",
        "raw_p50_ms",
        "raw_p99_ms",
        "one-by-one_live_per_s",
        "one-by-one_live_warm_per_s",
        "one-by-one_written_per_s",
    },
}
GOALS = {
    "idempotency": [],
    "keeping": [0.9] * 6,
    "latency": [6, 15, 3, 10, 3, 10],
    "worker": [4, 8, 8, 2.5, 2.2],
    "enqueue": [1.1, 1.1, 1.08, 1.05],
    "tasks": [],
    "celery_calls": [1.25, 1.25, 50, 200, 1.1, 1.1, 0.9],
    "sagas": [1.5],
    "idle": [],
    "urgent": [2],
    "limits": [1, 9, 3, 2, 60, 60],
    "failing_key": [0.95, 1.05],
    "backlog": [0.8, 200],
    "growth": [1.1] * 3,
    "pinned": [1.5] * 3,
    "kill": [5, 10, 0],
    "network": [30, 45, 0, 0],
    "rebalance": [0],
    "embedded": [],
    "scale": [],
    "peers": [50],
    "dashboard": [100],
    "health": [2],
    "upgrade": [],
    "brokers": [0.6] * 10 + [1.5] * 3,
    "check": [30, 30],
    "footprint": [6, 600, 16] * 2,
    "waiting": [1000, 16, 30],
    "rolling": [0] * 3,
    "deliveries": [30, 1.5, 6.5],
    "distance": [300, 300, 150],
    "baseline": [1.1, 1.1, 1.0],
}
SMALLER: dict[str, dict[str, Any]] = {
    "idempotency": {"TRANSACTIONS": 3, "REQUESTS": 3},
    "latency": {"RATE": 100},
    "worker": {"EVENTS_QUICK": 80, "MEMBERS": 2},
    "enqueue": {"ROUNDS_QUICK": 1, "ROUND": 2, "WARM_ROUNDS": 0},
    "tasks": {},
    "sagas": {},
    "idle": {},
    "urgent": {"BACKLOG_QUICK": 100},
    "limits": {},
    "celery_calls": {},
    "failing_key": {"EVENTS_QUICK": 60, "KEYS": 20, "PACE": 50},
    "backlog": {"WAITING_QUICK": 3_000, "SMALL": 300},
    "growth": {"SIZES_QUICK": (0, 200), "HANDLED_QUICK": 20, "ADDED_QUICK": 5, "SMALL": 300},
    "keeping": {"QUICK": (300, 60, 5, 900)},
    "pinned": {"RATE": 50},
    "kill": {"RATE_QUICK": 50, "KINDS": {name: KINDS[name] for name in ("relay", "worker_supervisor", LEFT)}},
    "network": {"CASES": {name: CASES[name] for name in ("failover", "route_redis")}},
    "rebalance": {"RATE": 100},
    "scale": {},
    "upgrade": {},
    "brokers": {},
    "check": {},
    "footprint": {},
    "waiting": {},
    "rolling": {},
    "baseline": {"COMMIT": "HEAD"},
    "deliveries": {},
    "distance": {},
    "dashboard": {"INBOX_QUICK": 1_000},
    "health": {"FEW": 10, "MANY_QUICK": 100},
    "embedded": {"EVENTS_QUICK": 120, "ALONE_QUICK": 20},
    "peers": {"QUICK": Sizes(backlog=200, live=100, seconds=0.4, warm_seconds=0.1)},
}


@pytest.mark.needs("postgresql")
@pytest.mark.parametrize("handler", consumers.MESSAGES)
def test_each_handler_of_consumers_gets_a_rate_without_the_peers(handler: str) -> None:
    for name in consumers.MESSAGES[handler].keys() & {"bare_loop", "bothends"}:
        with consumers.contender(handler, name, consumers.MESSAGES[handler][name]) as contender:
            assert contender.handle_backlog() > 0


@pytest.mark.needs("postgresql", "kafka", "amqp", "redis", "mqtt", "sqs", "pubsub", "servicebus", "pgbouncer")
@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=[pytest.mark.namespaces] * (name == "network")) for name in NAMES if name != "consumers"],
)  # `consumers` is tested above
def test_the_smallest_run_yields_what_is_documented(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = importlib.import_module(f"bench.{name}")
    for constant, value in SMALLER[name].items():
        monkeypatch.setattr(bench, constant, value)
    monkeypatch.setattr("bench.backlog.SMALL", 300)  # growth uses its small backlogs
    found: dict[str, Any] = bench.measure(1, True)
    assert set(found) == {"title", "how", "silent_on", "setting", "figures", "goals", "series", "table"}
    assert [goal["limit"] for goal in found["goals"]] == GOALS[name]
    for figure in found["figures"].values():
        assert {"unit", "median", "min", "max"} <= set(figure)
        assert figure["min"] <= figure["median"] <= figure["max"]
    if name in FIGURES:
        assert set(found["figures"]) == FIGURES[name]
    elif name == "growth":
        assert {f"{what}_{size}_us" for what in ("add", "relay", "handle") for size in (0, 200)} <= set(found["figures"])
    if name in ("footprint", "waiting", "rolling", "tasks", "sagas", "deliveries", "distance"):  # without the peers' rows
        assert "\n| bothends | " in page._filled(SECTIONS[name], found)
    elif name in SECTIONS and name not in (
        "worker",
        "kill",
        "network",
        "celery_calls",
    ):  # these ran with fewer kinds than their tables have
        assert page._filled(SECTIONS[name], found).count("\n") == SECTIONS[name].count("\n")
    for row in found["series"].get("points", []):
        assert len(row) == len(found["series"]["columns"])


@pytest.mark.needs("postgresql")
def test_a_bench_that_fails_is_reported_and_the_next_one_runs(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("BOTHENDS_TEST_KAFKA_URL", raising=False)
    assert command.main(["failing_key", "enqueue", "--quick", "--json", str(tmp_path / "out.json")]) == 1
    assert [each["bench"] for each in json.loads((tmp_path / "out.json").read_text())] == ["enqueue"]
    said = capfd.readouterr().err
    assert "BOTHENDS_TEST_KAFKA_URL is not set" in said
    assert "Repeat with: python -m bench failing_key\n" in said


@pytest.mark.needs("postgresql")
def test_a_bench_that_takes_too_long_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command, "LIMIT_S", 0)
    monkeypatch.setattr(command, "TIDY_S", 0)
    assert command.apart("enqueue", None, True) is None


@pytest.mark.needs("postgresql", "amqp")
def test_the_batch_handler_is_compared_with_a_commit() -> None:
    found = brokers.measure(1, True, only=["rabbitmq"], against="HEAD")
    assert [goal["limit"] for goal in found["goals"]] == [0.6, 0.6, 1.5]
    now, before, gain = (found["figures"][name]["median"] for name in ("batch_per_s", "batch_before_per_s", "batch_gain"))
    assert gain == pytest.approx(now / before, rel=0.05)


@pytest.mark.needs("postgresql")
def test_the_bare_insert_writes_the_row_that_add_writes() -> None:
    kinds = enqueue.transactions(["an id"])
    with places.database() as url, psycopg.connect(url) as connection:
        connection.execute("create table orders (customer text, amount numeric)")
        kinds["bare+insert"](connection)
        kinds["add"](connection)
        inserted, added = connection.execute("select to_jsonb(o) - array['seq', 'xid', 'id', 'time'] from bothends.outbox o")
    assert inserted == added


def test_the_wire_counts_what_reaches_the_server(pg_database: str) -> None:
    with wire(pg_database) as counted:
        with psycopg.connect(counted.url) as first, psycopg.connect(counted.url, autocommit=True) as second:
            first.execute("select %s", ["x" * 200_000])
            first.commit()
            for _ in range(3):
                second.execute("select %s + 1", [1], prepare=True)
        until(lambda: counted.connections == 0)
    assert counted.statements == {"BEGIN": 1, "select $1": 1, "COMMIT": 1, "select $1 + 1": 3}
    assert (counted.most, counted.opened) == (2, 2)


def test_windows_have_equal_numbers_of_events() -> None:
    samples = [Sample(n * 0.5, n * 100, 1000) for n in range(101)]
    assert rates(samples) == pytest.approx([200.0] * 20)


def test_a_slow_stretch_shows_in_its_window() -> None:
    samples = [Sample(n * 0.5 + (10.0 if n > 50 else 0.0), n * 100, 1000) for n in range(101)]
    assert min(rates(samples)) == pytest.approx(500 / 12.5)


def test_growth_compares_the_first_tenth_with_the_last() -> None:
    samples = [Sample(float(n), n, 10_240 + (20_480 if n == 95 else 0)) for n in range(100)]
    assert memory_growth(samples) == 20.0


def test_sales_repeat_with_their_seed_and_never_share_orders() -> None:
    assert sales(50, 10, 1) == sales(50, 10, 1)
    assert not {order for order, _ in sales(50, 10, 1)} & {order for order, _ in sales(50, 10, 2)}


def test_records_are_read_as_the_event_that_is_handled() -> None:
    from bench.child import consumer_of
    from bench.shop import Sold
    from bothends.engine.handling.transactions.delivery import read

    consumer = consumer_of("t", failing=None, concurrency=1)
    assert [read(consumer, record).event for record in records([(7, 3)], "t")] == [Sold(7, 3)]


@pytest.mark.needs("postgresql", "kafka")
def test_a_child_says_how_far_it_is_and_ends_with_its_input() -> None:
    with places.broker() as broker, places.topic(broker, 2) as topic, places.database() as url:
        with psycopg.connect(url, autocommit=True) as connection:
            backlog(connection, topic, 50)
        with child("relay", database=url, broker=places.service_url("kafka"), stamp=False) as relay:
            children.until(lambda: relay.done >= 50, relay, timeout_s=HANG_S)
            assert relay.assigned == 64
            assert relay.samples[-1].done == 50
            assert relay.samples[-1].rss_kb > 10_000
            assert relay.stop()["cpu_s"] > 0
        found = [record for n in range(2) for record in broker.read(topic, partition=n, offset=0, max_records=100)]
        assert {record.value for record in found} == {BODY}
        assert len(found) == 50


@pytest.mark.needs("postgresql")
def test_a_child_that_breaks_is_noticed() -> None:
    with child("no such role") as broken, pytest.raises(SystemExit, match="broke"):
        children.until(lambda: broken.done > 0, broken, timeout_s=HANG_S)


@pytest.mark.needs("postgresql", "kafka")
def test_places_are_gone_afterwards() -> None:
    with places.broker() as broker:
        with places.topic(broker, 1) as topic:
            publish(broker, topic, sales(3, 2, 1))
            assert broker.topic(topic).state == "ok"
        until(lambda: broker.topic(topic).state == "missing")
    with places.database() as url:
        pass
    with pytest.raises(psycopg.OperationalError, match="does not exist"):
        psycopg.connect(url)


@pytest.mark.needs("postgresql", "kafka")
def test_what_was_delivered_before_lies_where_it_is_looked_for() -> None:
    with growth.site(200) as site:

        def count(table: str) -> int:
            row = site.connection.execute(f"select count(*) from bothends.{table}".encode()).fetchone()
            assert row is not None
            return int(row[0])

        assert [count(table) for table in ("outbox", "held", "inbox", "dead_letters", "blocked_keys")] == [200, 20, 200, 20, 20]
        site.due += 5
        with site.connection.transaction():
            backlog(site.connection, site.topic, 5, first=1000)
        children.until(lambda: site.relay.done >= 5, site.relay, timeout_s=HANG_S)
        assert site.relay.done == 5


def test_a_child_runs_the_code_that_it_is_given(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    for folder in ("src", "bench"):
        (tmp_path / folder).mkdir()
    (tmp_path / "src/bothends.py").write_text("raise SystemExit('the older code')")
    (tmp_path / "bench/child.py").write_text("import bothends")
    with child("tables", code=tmp_path / "src") as started, pytest.raises(SystemExit, match="broke"):
        started.stop()
    assert "the older code" in capfd.readouterr().err


@pytest.mark.needs("postgresql")
def test_the_files_of_an_event_are_those_from_its_add_to_its_commit(pg_database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "WARM_UP", 2)
    monkeypatch.setattr(files, "EVENTS", 3)
    apply(open_store(pg_database))
    names = files.files_of_one_event(pg_database)
    assert {"outbox.py", "engine/relay/pipeline.py", "engine/worker/slot.py", "stores/postgresql/inbox.py"} <= set(names)
    assert "engine/worker/registration.py" not in names, "it runs only at the start"


@pytest.mark.history
def test_the_release_that_deliveries_are_compared_with_can_load_the_application():
    program = "import bothends, bench.replicas.shape; print(bothends.__file__)"
    release = BY_VERSION["0.3.0"]
    loaded = subprocess.check_output([sys.executable, "-c", program], cwd=children.ROOT, env=release.environment(), text=True)
    assert loaded.startswith(str(release.tree()))
