"""Chooses histories and tries them, in several processes."""

import itertools
import multiprocessing
import random
import time
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait

from tests.histories.forking import in_fork
from tests.histories.grounds import IN_MEMORY
from tests.histories.history import begun, replay
from tests.histories.steps import STEPS

LENGTHS = range(5, 13)
"""Of the histories that are drawn from a seed."""


def steps_on(ground):
    return [name for name, step in STEPS.items() if not (step.needs_postgresql and ground in IN_MEMORY)]


def trees(ground, depth, among=None):
    """Returns tasks for all histories of up to ``depth`` steps, which are ``among`` those. Without that, only the steps that
    are ``in_triples`` make histories of three."""
    names = [name for name in steps_on(ground) if among is None or name in among]
    deep = names if among else [name for name in names if STEPS[name].in_triples]
    tasks = [(_tree, ground, first, names, deep, depth) for first in names]
    return sorted(tasks, key=lambda task: task[2] not in deep)  # the short ones last, so that all processes end together


def pairs_with(ground, chosen, among=None):
    """Returns tasks for each of the ``chosen`` steps, with each step before it and after it."""
    names = [name for name in steps_on(ground) if among is None or name in among or name in chosen]
    return [(_one, ground, pair) for pair in itertools.product(names, repeat=2) if not set(chosen).isdisjoint(pair)]


def steps_of_postgresql(among=None):
    """Returns its own steps, and the restores, which use its tools."""
    return [name for name in among or STEPS if STEPS[name].needs_postgresql or name.startswith("restore_")]


def drawn(grounds, seed, count):
    """Yields tasks for longer histories. The same seed gives the same ones."""
    for number in range(count):
        dice = random.Random(f"{seed} {number}")
        ground = grounds[number % len(grounds)]
        yield _one, ground, tuple(dice.choices(steps_on(ground), k=dice.choice(LENGTHS)))


def outcomes(tasks, *, jobs, seconds=float("inf")):
    """Yields the outcomes of each task, in any order. Begins no task after ``seconds``."""
    deadline = time.monotonic() + seconds
    tasks = itertools.takewhile(lambda _: time.monotonic() < deadline, tasks)
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork")) as pool:
        running = {pool.submit(*task) for task in itertools.islice(tasks, jobs)}
        while running:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            running |= {pool.submit(*task) for task in itertools.islice(tasks, len(done))}
            yield from (future.result() for future in done)


def _one(ground, steps):
    return [replay(ground, steps)._replace(transcript=())]


def _tree(ground, first, names, deep, depth):
    def explore(history, name):
        """Returns the outcomes of the history with one more step, and of all that go on from there. None do after a fault."""
        if not history.take(name):
            return []
        found = [in_fork(lambda: history.end()._replace(transcript=()))]
        if found[0].kind is None and len(history.steps) < depth:
            history.world.counts.clear()
            following = names if len(history.steps) == 1 else deep if set(history.steps) <= set(deep) else []
            for one in following:
                found += in_fork(explore, history, one) if len(history.steps) + 1 < depth else in_fork(last, history, one)
        return found

    def last(history, name):
        return [history.end()._replace(transcript=())] if history.take(name) else []

    def root():
        with begun(ground) as history:
            return explore(history, first)

    return in_fork(root)
