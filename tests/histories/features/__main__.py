"""Searches for features that break each other's promises. Exits 1 if it finds any."""

import argparse
import os
import sys
from collections import Counter

from tests.histories.features import site
from tests.histories.features.history import replay
from tests.histories.features.plans import FEATURES, ROUND, features_of
from tests.histories.features.promises import PROMISES
from tests.histories.history import warm_up
from tests.histories.search import outcomes


def main():
    given = _parser().parse_args()
    if given.verb == "replay":
        outcome = replay(given.seed, given.features or features_of(given.seed))
        print(*outcome.transcript, f"features: {' '.join(outcome.features)}", sep="\n")
        print(*(_describe(outcome, kind) for kind in outcome.faults or ()), "" if outcome.faults else "no fault", sep="\n")
        return bool(outcome.faults)
    site.warm_up()
    warm_up()
    tasks = ((_try, seed) for seed in range(given.seed, given.seed + given.count))
    tried = sorted(outcomes(tasks, jobs=given.jobs, seconds=given.minutes * 60))
    faulty = [one for one in tried if one.faults]
    counts = sum((one.counts for one in tried), Counter())
    print(
        f"{len(tried)} histories, {len(faulty)} with a fault; {', '.join(f'{n} {name}' for name, n in sorted(counts.items()))}"
    )
    for kind in PROMISES:
        if found := [one for one in faulty if kind in one.faults]:
            shortest = found[0] if given.no_shrinking else _shrink(found[0], kind)
            print(f"\n{_describe(shortest, kind)}\n  seeds: {' '.join(str(one.seed) for one in found)}")
            print(f"  python -m tests.histories.features replay {shortest.seed} {' '.join(shortest.features)}", flush=True)
    return bool(faulty)


def _try(seed):
    return replay(seed, features_of(seed))._replace(transcript=[])


def _shrink(outcome, kind):
    """Leaves out each feature that the fault does not need."""
    for feature in outcome.features:
        if fewer := [one for one in outcome.features if one != feature]:
            shorter = replay(outcome.seed, fewer)
            outcome = shorter if kind in shorter.faults else outcome
    return outcome


def _describe(outcome, kind):
    return f"{kind} ({PROMISES[kind]}): {outcome.faults[kind]}"


def _feature(name):
    if name not in FEATURES:
        raise argparse.ArgumentTypeError(f"there is no feature {name}; there are {', '.join(FEATURES)}")
    return name


def _parser():
    parser = argparse.ArgumentParser("python -m tests.histories.features", description=__doc__)
    verbs = parser.add_subparsers(dest="verb", required=True)
    one = verbs.add_parser("replay", help="run one history, and print what happens")
    one.add_argument("seed", type=int)
    one.add_argument("features", nargs="*", type=_feature, metavar="FEATURE", help="by default those that the seed draws")
    many = verbs.add_parser("pairs", help=f"run the histories of consecutive seeds; each round of {ROUND} has all pairs")
    many.add_argument("--seed", type=int, default=0, help="the first one")
    many.add_argument("--count", type=int, default=ROUND, help="histories")
    many.add_argument("--jobs", type=int, default=os.cpu_count(), help="processes")
    many.add_argument("--minutes", type=float, default=float("inf"), help="begin nothing after so long")
    many.add_argument("--no-shrinking", action="store_true")
    return parser


if __name__ == "__main__":
    sys.exit(main())
