"""Searches for histories in which an effect is doubled or a loss is hidden. Exits 1 if it finds one."""

import argparse
import os
import random
import sys
import time

from tests.histories import search
from tests.histories.grounds import GROUNDS, IN_MEMORY, ON_POSTGRESQL
from tests.histories.history import replay, warm_up
from tests.histories.report import Report, command_of
from tests.histories.steps import STEPS

_DRAWN_MAX = 1_000_000
_PROGRESS_S = 10


def main():
    given = _parser().parse_args()
    if given.verb == "replay":
        outcome = replay(given.ground, given.steps, in_real_time=given.real_time)
        print(*outcome.transcript, outcome.fault or "no fault", sep="\n")
        return outcome.kind is not None
    warm_up()
    report = _search(given)
    print(report.summary(), report.excuses(), sep="\n", flush=True)
    for outcome, size in report.groups(replay):
        print(f"\n{command_of(outcome)}\n  {outcome.fault} ({size} of the histories)")
    if not report.has_run():
        print("too little has run")
    return bool(report.faults) or not report.has_run()


def _tasks(given):
    grounds = given.ground or (ON_POSTGRESQL if given.verb == "postgresql" else IN_MEMORY)
    if given.verb == "seeded":
        print(f"seed {given.seed}")
        return search.drawn(grounds, given.seed, given.count)
    if given.chosen or given.verb == "postgresql":
        chosen = given.chosen or search.steps_of_postgresql(given.among)
        return [task for ground in grounds for task in search.pairs_with(ground, chosen, given.among)]
    by_ground = [search.trees(ground, 2 if given.verb == "pairs" else 3, given.among) for ground in grounds]
    return [task for some in zip(*by_ground, strict=True) for task in some]


def _search(given):
    tasks = _tasks(given)
    total = f" of {len(tasks)}" if isinstance(tasks, list) else ""
    report = Report()
    began = told_at = time.monotonic()
    for done, some in enumerate(search.outcomes(tasks, jobs=given.jobs, seconds=given.minutes * 60), 1):
        for outcome in report.add(some):
            print(f"{outcome.kind}: {outcome.ground} {' '.join(outcome.steps)}", file=sys.stderr)
        if time.monotonic() - told_at >= _PROGRESS_S:
            told_at = time.monotonic()
            print(f"{told_at - began:5.0f} s, task {done}{total}: {report.summary()}", file=sys.stderr)
    return report


def _parser():
    parser = argparse.ArgumentParser("python -m tests.histories", description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    one = verbs.add_parser("replay", help="run one history, and print its commands")
    one.add_argument("ground", choices=GROUNDS)
    one.add_argument("steps", nargs="*", type=_step, metavar="STEP", help=", ".join(STEPS))
    one.add_argument("--real-time", action="store_true", help="on real threads; only for some steps")
    for verb, about in (
        ("pairs", "all pairs of steps"),
        ("triples", "all pairs, and the triples of the most telling steps"),
        ("postgresql", "on a real server, each of its own steps paired with each other one"),
        ("seeded", "longer histories, drawn from a seed"),
    ):
        many = verbs.add_parser(verb, help=about)
        many.add_argument("--ground", action="append", choices=IN_MEMORY if verb in ("pairs", "triples") else GROUNDS)
        many.add_argument("--jobs", type=int, default=os.cpu_count(), help="processes")
        many.add_argument("--minutes", type=float, default=float("inf"), help="begin nothing after so long")
        if verb == "seeded":
            many.add_argument("--seed", type=int, default=random.randrange(1_000_000))
            many.add_argument("--count", type=int, default=_DRAWN_MAX, help="histories")
        else:
            many.add_argument("--among", nargs="+", type=_step, metavar="STEP", help="only these steps")
        if verb in ("pairs", "postgresql"):
            many.add_argument(
                "--with", dest="chosen", nargs="+", type=_step, metavar="STEP", help="only pairs with one of these"
            )
        many.set_defaults(chosen=None)
    return parser


def _step(name):
    if name not in STEPS:
        raise argparse.ArgumentTypeError(f"there is no step {name}; there are {', '.join(STEPS)}")
    return name


if __name__ == "__main__":
    sys.exit(main())
