"""One history: the plan's seconds, the wait for all that is owed, and the verdict."""

import traceback
from collections import Counter
from typing import NamedTuple

from bothends.base import ids
from tests.histories.clock import Clock
from tests.histories.features import acts, promises
from tests.histories.features.plans import draw_plan
from tests.histories.features.world import World
from tests.histories.forking import Hang, in_fork, time_limit
from tests.histories.scheduler import Scheduler

_QUIET_S, _LEAP_S, _PATIENCE_S = 15, 19, 1_500
"""After so many quiet seconds the clock leaps between ticks, until nothing has run for longer than any backoff."""


class Outcome(NamedTuple):
    seed: int
    features: tuple[str, ...]
    faults: dict[str, str]
    """The details of each broken promise, by its name in ``PROMISES``."""
    counts: Counter
    transcript: list[str]


def replay(seed, features):
    return in_fork(_play, draw_plan(seed, features))


def _play(plan):
    clock = Clock(flows=False)
    scheduler = Scheduler(clock, tick_s=1)
    clock.install()
    scheduler.install()
    ids._start_afresh()  # from the seeded ``os.urandom``
    world = World(plan, clock, scheduler)
    ledger = world.ledger
    try:
        with time_limit():
            _follow_plan(world)
            _finish(world)
    except Exception, Hang:
        ledger.fault("crash", traceback.format_exc()[-2000:].strip())
    ledger.counts["effects"] = sum(len(one.effects) for one in ledger.entries.values())
    return Outcome(plan.seed, plan.features, ledger.faults, ledger.counts, ledger.transcript)


def _follow_plan(world):
    plan = world.plan
    sending = [(one.at_s, "send", one.label) for one in plan.messages if one.at_s is not None]
    for at_s, name, *arguments in sorted([*sending, *plan.acts], key=lambda act: act[0]):
        while world.ledger.now_s < at_s:
            _tick(world)
        getattr(acts, name)(world, *arguments)


def _tick(world):
    world.tick()
    promises.count_idle_second(world)


def _finish(world):
    ledger = world.ledger
    _wait_for_owed(world, _QUIET_S)
    for _ in range(3):  # a redriven message can lead to another one, such as an undo
        acts.redrive(world)
        _wait_for_owed(world, _PATIENCE_S)
        if not world.dead_letters():
            break
    for _ in range(_QUIET_S // 3):  # for what must not run
        _tick(world)
    has_letters = acts.note_deaths(world)
    world.check_processes()
    promises.check_end(ledger)
    promises.check_results(world)
    is_clean = not (has_letters or ledger.faults or any(one.may_be_lost for one in ledger.entries.values()))
    if is_clean and (findings := world.run("health")["findings"]):
        ledger.fault("false_alarm", str(findings))


def _wait_for_owed(world, patience_s):
    """Time passes by the second while handlers succeed, and while a message that has never run may be starving."""
    ledger = world.ledger
    began_s = ledger.now_s
    while (owed := [one for one in ledger.entries.values() if promises.is_owed(ledger, one)]) or promises.is_unsettled(ledger):
        quiet_s = ledger.now_s - max([began_s, *(at_s for one in ledger.entries.values() for at_s in one.effects)])
        if quiet_s > patience_s:
            return
        if quiet_s > _QUIET_S and (quiet_s > 100 or not any(one.idle_s and not one.runs for one in owed)):
            world.clock.forward(_LEAP_S)
        _tick(world)
