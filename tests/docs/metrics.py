"""Makes docs/reference/metrics.md."""

from bothends.telemetry.metrics import OF_DATABASES, OF_PROCESSES, OTHER, TASKS_MAX, TOPICS_MAX, MetricDefinition


def _table(metrics: dict[str, MetricDefinition]) -> str:
    return "| Name | Type | Labels | Meaning |\n| --- | --- | --- | --- |\n" + "\n".join(
        f"| `bothends_{name}` | {one.kind} | {', '.join(one.labels.split())} | {one.help} |" for name, one in metrics.items()
    )


def reference() -> str:
    return f"""# Metrics

<!-- made by `python -m tests.docs.metrics`; a test compares -->

[Metrics and autoscaling](../how-to/metrics.md) shows how to turn them on. No label holds an id, a key or an error text.
Topics beyond the first {TOPICS_MAX} share the label `{OTHER}`.
So do tasks beyond the first {TASKS_MAX}, and those that the worker does not know.

## Of one process

From `--metrics-port`. Combine processes with `sum`. Each series starts at 0, except for topics that only `add` names.
Those of a task start with its first call.
Counters survive the death of a child process, but lose its last half second.

{_table(OF_PROCESSES)}

## Of database and broker

From `bothends metrics` or the dashboard. Combine processes with `max`. A number that is unknown is left out.

Lag and dead letters are counted in full. Parked messages and keys stop at 200,000, and other counts at 10,000.
A larger `bothends_outbox_pending` is an estimate.
With `relay_source = message`, events in the log cannot be counted: watch `bothends_outbox_retained_bytes` and
`bothends_relays_alive`.

{_table(OF_DATABASES)}
"""


if __name__ == "__main__":
    print(reference(), end="")
