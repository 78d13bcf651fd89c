"""The summary at the top of docs/benchmarks.md. The results decide whether a comparison is listed as ahead, level or behind."""

from collections.abc import Mapping
from typing import Any, NamedTuple

LEVEL = 1.2
"""Figures that differ by less than this factor count as level, since the rounds of one bench differ as much."""


class Comparison(NamedTuple):
    """``ours`` and each value of ``peers`` name a figure of the bench. A rate is better when higher, and a cost when lower."""

    what: str
    section: str
    bench: str
    ours: str
    peers: Mapping[str, str]

    @property
    def is_rate(self) -> bool:
        return self.ours.endswith("_per_s")


def _task_queues(figure: str) -> dict[str, str]:
    return {name: figure.format(name) for name in ("pgqueuer", "procrastinate")}


COMPARISONS = (
    Comparison(
        "Rate at which a relay publishes a backlog",
        "relay",
        "peers",
        "ours-poll_drain_per_s",
        {"Debezium": "debezium_drain_per_s", "walbox": "walbox_drain_per_s"},
    ),
    Comparison("Median latency of a polling relay", "relay", "peers", "ours-poll_p50_ms", {"Debezium": "debezium_p50_ms"}),
    Comparison(
        "99th percentile of a polling relay's latency", "relay", "peers", "ours-poll_p99_ms", {"Debezium": "debezium_p99_ms"}
    ),
    Comparison(
        "Rate at which a worker handles a backlog with SQLAlchemy",
        "consumers-beside-task-queues",
        "consumers",
        "sqlalchemy_bothends_per_s",
        {"Celery": "sqlalchemy_celery_per_s", **_task_queues("sqlalchemy_{}_per_s")},
    ),
    *(
        Comparison(
            f"{what}, at a round trip of {ms} ms",
            "across-a-network",
            "distance",
            f"at_{ms}_bothends_{figure}",
            _task_queues(f"at_{ms}_{{}}_{figure}"),
        )
        for what, figure in {
            "Rate at which a worker handles a backlog": "per_s",
            "Time that a single event takes": "single_ms",
        }.items()
        for ms in (1, 10)
    ),
    Comparison(
        "Processor time for a message that arrives alone",
        "one-message-at-a-time",
        "deliveries",
        "plain_spread_worker_ms",
        _task_queues("{}_spread_worker_ms"),
    ),
    Comparison(
        "Rate of Django tasks with default settings",
        "django-tasks-beside-task-queues",
        "tasks",
        "bothends_per_s",
        {"django-tasks-db": "db_per_s", "procrastinate": "procrastinate_per_s", "Celery": "celery_per_s"},
    ),
    Comparison(
        "Rate of Django tasks when both sides are tuned",
        "django-tasks-beside-task-queues",
        "tasks",
        "bothends_tuned_per_s",
        {"django-tasks-db": "db_tuned_per_s", "procrastinate": "procrastinate_tuned_per_s", "Celery": "celery_tuned_per_s"},
    ),
    Comparison(
        "Time that `delay()` takes on RabbitMQ",
        "celery-with-the-outbox",
        "celery_calls",
        "rabbitmq_bothends_delay_ms",
        {"plain Celery": "rabbitmq_plain_delay_ms", "django-celery-outbox": "rabbitmq_django_celery_outbox_delay_ms"},
    ),
    Comparison("Rate of sagas", "sagas-beside-dbos", "sagas", "bothends_per_s", {"DBOS": "dbos_per_s"}),
    Comparison("Time that a single saga takes", "sagas-beside-dbos", "sagas", "bothends_alone_ms", {"DBOS": "dbos_alone_ms"}),
    Comparison(
        "Memory of an idle worker with 30 consumers",
        "footprint-and-idle-cost",
        "footprint",
        "bothends_30_idle_memory_mb",
        _task_queues("{}_30_idle_memory_mb"),
    ),
    Comparison(
        "Processor time of an idle worker with 30 consumers",
        "footprint-and-idle-cost",
        "footprint",
        "bothends_30_idle_cpu_ms_per_min",
        _task_queues("{}_30_idle_cpu_ms_per_min"),
    ),
    Comparison(
        "Rate of handlers that wait inside their transaction",
        "handlers-that-wait",
        "waiting",
        "budget_default_per_s",
        _task_queues("{}_per_s"),
    ),
)

_INTRODUCTION = f"""\
## Summary

Each number below is bothends' figure divided by the other product's figure from the same run. Higher is better for rates, and
lower is better for time and memory. A difference of less than {LEVEL - 1:.0%} counts as level. On this shared machine, figures
that were measured minutes apart can differ by more than that, so do not rely on a ratio close to 1. The task queues do less
work for each message: they have no inbox, so they can run a message twice.
"""


def text(figures: Mapping[str, Any]) -> str:
    """``figures`` are named ``bench.figure``. A comparison that was not measured is left out."""
    groups: dict[str, list[str]] = {"ahead": [], "level": [], "behind": []}
    for comparison in COMPARISONS:
        cells: dict[str, list[str]] = {}
        for peer, name in comparison.peers.items():
            ours, theirs = (figures.get(f"{comparison.bench}.{figure}") for figure in (comparison.ours, name))
            if ours and theirs:
                ratio = ours["median"] / theirs["median"]
                cells.setdefault(_verdict(ratio, comparison), []).append(f"{float(f'{ratio:.2g}'):g} × {peer}")
        for verdict, ratios in cells.items():
            groups[verdict].append(f"| [{comparison.what}](#{comparison.section}) | {', '.join(ratios)} |\n")
    tables = [
        f"\n| Where bothends is {verdict} | Compared with |\n|---|---|\n{''.join(rows)}"
        for verdict, rows in groups.items()
        if rows
    ]
    return _INTRODUCTION + "".join(tables) + "\n" if tables else ""


def _verdict(ratio: float, comparison: Comparison) -> str:
    advantage = ratio if comparison.is_rate else 1 / ratio
    if advantage >= LEVEL:
        return "ahead"
    return "behind" if advantage <= 1 / LEVEL else "level"
