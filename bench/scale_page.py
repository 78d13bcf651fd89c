"""The tables of docs/explanation/scale.md, made from the result of the bench `scale`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from bench.scale import DATABASES, LANES, RELAYS

__all__ = ["BEGIN", "END", "tables", "write"]

BEGIN, END = "<!-- made by `python -m bench scale`: begin -->", "<!-- end -->"
_CALCULATED = {
    "peak_per_s": "Events/s",
    "workers": "Worker processes",
    "relays": "Relays",
    "inbox_gb": "Inbox, GB",
    "outbox_wal_mb_s": "Outbox WAL, MB/s",
    "inbox_wal_mb_s": "Inbox WAL, MB/s",
    "wal_gb_day": "WAL, GB/day",
    "child_s": "Seconds between outbox table rotations",
    "freeze_h": "Hours between freeze vacuums",
}
_COUNTED = {
    "bare": "One INSERT, committed",
    "add": "The same with `outbox.add`",
    "page_of_2000": "Relaying 2,000 events",
    "batch_of_100": "Handling 100 events",
}


def write(result: dict[str, Any], page: Path) -> None:
    """Puts the tables between the marks."""
    head, _, rest = page.read_text().partition(BEGIN)
    page.write_text(f"{head}{BEGIN}\n{tables(result)}{END}{rest.partition(END)[2]}")


def tables(result: dict[str, Any]) -> str:
    found, setting = result["figures"], result["setting"]

    def value(name: str) -> str:
        number = found[name]["median"]
        return f"{number:,.0f}" if abs(number) >= 1000 else f"{number:g}"

    def worst(name: str) -> str:
        return f"{max(found[f'{lanes}_lanes_{relays}_relays_{name}']['max'] for lanes in LANES for relays in RELAYS):g}"

    return "\n".join(
        [
            f"\nThis page estimates what such a load needs, with a peak of {setting['peak']} times the mean, or "
            f"{value('peak_per_s_1')} events/s. **This load was never run.** The figures are calculated from the measured "
            "rates of a [polling relay](../benchmarks.md#relay) and a [worker](../benchmarks.md#worker) with an ordinary "
            "handler on Kafka. They ignore queueing and other database work.",
            f"\nThe table shows each database's share, for one consumer whose inbox retains {setting['kept_days']} days. "
            "WAL is PostgreSQL's write-ahead log.\n",
            f"| Databases | {' | '.join(str(n) for n in DATABASES)} |",
            f"|---|{'---|' * len(DATABASES)}",
            *(f"| {what} | {' | '.join(value(f'{name}_{n}') for n in DATABASES)} |" for name, what in _CALCULATED.items()),
            f"\nOn a real server, an outbox row takes {value('outbox_row_bytes')} bytes with its indexes, and an inbox row "
            f"takes {value('inbox_row_bytes')}. The WAL sizes exclude full-page images.\n",
            "| | Round trips | WAL, bytes |",
            "|---|---|---|",
            *(f"| {what} | {value(f'{kind}_trips')} | {value(f'{kind}_wal_bytes')} |" for kind, what in _COUNTED.items()),
            f"\nIn a simulation of {RELAYS[0]} to {RELAYS[-1]} idle relays, a crashed relay's keys wait at most "
            f"{worst('takeover_s')} s ({worst('takeover_here_s')} s if the relays share a host). When a relay joins, keys wait "
            f"up to {worst('handover_s')} s.",
            "\n![simulated relays](../../bench/results/scale.svg)\n",
        ]
    )
