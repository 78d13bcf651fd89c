"""`python -m bench [NAMES...] [--quick] [--json FILE] [--rounds N]`: measure, write results, plots and docs/benchmarks.md.

A goal that is missed is shown, and does not fail the command. A bench that fails does, after the others have run.
``--quick`` runs the smallest measurement that means anything. It prints and writes nothing but FILE, as do ``--only``,
``--against`` and the bench ``baseline``, which always compares with another commit.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from bench import machine

NAMES = (
    "peers",
    "latency",
    "consumers",
    "deliveries",
    "baseline",
    "distance",
    "tasks",
    "celery_calls",
    "sagas",
    "footprint",
    "idle",
    "waiting",
    "rolling",
    "worker",
    "enqueue",
    "brokers",
    "embedded",
    "idempotency",
    "kill",
    "network",
    "rebalance",
    "failing_key",
    "urgent",
    "limits",
    "backlog",
    "growth",
    "keeping",
    "pinned",
    "dashboard",
    "health",
    "upgrade",
    "check",
    "scale",
)
_COMPARING = ("worker", "brokers", "baseline", "deliveries", "celery_calls", "idle", "consumers", "enqueue")
RESULTS = Path(__file__).parent / "results"
PAGE = Path(__file__).parents[1] / "docs" / "benchmarks.md"
ROUNDS_MAX = 1000
LIMIT_S, TIDY_S = 2400, 30
"""A bench among others is interrupted after so long, and then has so long to remove what it has made."""


def run(name: str, rounds: int | None, quick: bool, **options: Any) -> dict[str, Any]:
    """One bench's report, with the machine and its load while it ran. ``options`` are its own, and left out if empty."""
    bench = importlib.import_module(f"bench.{name}")
    busy = {} if quick else {"busy_before_percent": machine.settle()}
    with machine.Load() as load:
        measured: dict[str, Any] = bench.measure(rounds, quick, **{key: value for key, value in options.items() if value})
    return {
        "bench": name,
        "quick": quick,
        "measured_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        **measured,
        "load": load.figures() | busy,
        "machine": machine.describe(),
    }


def apart(name: str, rounds: int | None, quick: bool) -> dict[str, Any] | None:
    """Runs one bench in a process of its own, which prints and keeps its result. Returns None if it failed."""
    with tempfile.TemporaryDirectory(prefix="bothends-bench-") as folder:
        told = Path(folder) / "result.json"
        words = [name, "--no-page", "--json", str(told), *["--quick"] * quick, *([f"--rounds={rounds}"] if rounds else [])]
        with subprocess.Popen([sys.executable, "-m", "bench", *words], cwd=Path(__file__).parents[1]) as process:
            try:
                process.wait(None if rounds else LIMIT_S)
            except subprocess.TimeoutExpired:
                process.send_signal(signal.SIGINT)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(TIDY_S)
                process.kill()
        if not told.exists():
            print(f"FAILED: {name}; what it said is above", file=sys.stderr, flush=True)
            return None
        result: dict[str, Any] = json.loads(told.read_text())[0]
        return result


def summary(result: dict[str, Any]) -> str:
    lines = [f"{result['title']} ({result['load']['seconds']:.0f} s, load {result['load']['mean']})"]
    for name, figure in result["figures"].items():
        lines.append(f"  {name:32} {figure['median']:>12,} {figure['unit']} ({figure['min']:,} to {figure['max']:,})")
    for goal in result["goals"]:
        lines.append(
            f"  {goal['what']}: {goal['measured']} {goal['unit']}, {goal['sense']} {goal['limit']}: "
            + ("met" if goal["met"] else "MISSED")
        )
    return "\n".join(lines)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__.partition(":")[2].strip())
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"which; without a name all but baseline: {' '.join(NAMES)}")
    parser.add_argument("--quick", action="store_true", help="small and inexact; nothing is written to bench/results")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all reports, as one array, to FILE")
    parser.add_argument("--rounds", type=int, metavar="N", help="rounds of each bench (default: what it needs)")
    parser.add_argument("--only", metavar="NAMES", help="of the bench `peers` or `brokers`: these, separated by commas")
    parser.add_argument("--against", metavar="COMMIT", help=f"the commit to compare with, for {', '.join(_COMPARING)}")
    parser.add_argument("--page", action="store_true", help="measure nothing: make plots and page from bench/results")
    parser.add_argument("--no-page", action="store_true", help="keep the results, but leave plots and page as they are")
    options = parser.parse_args(arguments)
    if unknown := set(options.names) - set(NAMES):
        parser.error(f"no such bench: {', '.join(sorted(unknown))}; there are {', '.join(NAMES)}")
    if options.rounds is not None and not 1 <= options.rounds <= ROUNDS_MAX:
        parser.error(f"--rounds is 1 to {ROUNDS_MAX}")
    only = options.only.split(",") if options.only else []
    if only and options.names not in (["peers"], ["brokers"]):
        parser.error("--only goes with the one name peers, or brokers")
    if options.against and options.names not in [[name] for name in _COMPARING]:
        parser.error(f"--against goes with the one name {', '.join(_COMPARING[:-1])} or {_COMPARING[-1]}")
    names = [] if options.page else options.names or [name for name in NAMES if name != "baseline"]
    kept = not (options.quick or only or options.against or names == ["baseline"])
    results: dict[str, dict[str, Any] | None] = {}
    for name in names:
        if len(names) > 1:
            results[name] = apart(name, options.rounds, options.quick)
            continue
        result = results[name] = run(name, options.rounds, options.quick, only=only, against=options.against)
        if kept:
            RESULTS.mkdir(exist_ok=True)
            (RESULTS / f"{name}.json").write_text(json.dumps(result, indent=1, ensure_ascii=False) + "\n")
        print(summary(result), flush=True)
    if options.json is not None:
        options.json.write_text(json.dumps(list(filter(None, results.values())), indent=1, ensure_ascii=False) + "\n")
    if failed := [name for name, found in results.items() if found is None]:
        print(f"FAILED, and any earlier result is kept. Repeat with: python -m bench {' '.join(failed)}", file=sys.stderr)
    if kept and not options.no_page:
        from bench import page

        page.write(NAMES, RESULTS, PAGE)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
