"""Runs steps, and keeps each one's result with the hash of what it depends on.

A result stands until that hash changes. So does a failure: to run it again unchanged would hide a race.
"""

import fcntl
import json
import os
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

from tests.runs.dependencies import Tree
from tests.runs.steps import Step
from tests.suite import stopwatch

FOLDER = Path("build/runs")
_CLOSING = re.compile(r"(?m)^=* ?((?:\d+ [a-z]+,? )+)in [\d.]+s")
_UNTESTED = re.compile(r"(?m)^not tested, because missing: (.*) \(eval|^versions: (\S+): NOT TESTED")


@dataclass(frozen=True)
class Result:
    digest: str
    seed: int
    passed: bool
    cases: int
    """That have passed."""
    red: int
    """Cases that have failed, or were skipped."""
    untested: list[str]
    seconds: int


def _counted(output: str, outcomes: str) -> int:
    return sum(int(number) for line in _CLOSING.findall(output) for number in re.findall(rf"(\d+) (?:{outcomes})\b", line))


def _replace(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


class Ledger:
    """``tree`` reads the checkout anew. With ``seed``, only the results of that seed count for an area."""

    def __init__(self, root: Path, tree: Callable[[], Tree], seed: int | None = None) -> None:
        self._root, self._folder, self._tree, self._asked = root, root / FOLDER, tree, seed
        self._folder.mkdir(parents=True, exist_ok=True)
        self._kept_seed = self._folder / "seed"
        kept = int(self._kept_seed.read_text()) if self._kept_seed.exists() else random.randrange(2**15)
        self.seed = kept if seed is None else seed

    @contextmanager
    def open(self) -> Iterator[None]:
        """Keeps other runs of this checkout out, and the seed for a run that resumes this one."""
        with (self._folder / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                sys.exit("another run of areas works in this checkout; wait for it, or stop it")
            _replace(self._kept_seed, str(self.seed))
            yield

    def close(self) -> None:
        """Ends a run in which all has passed. The next draws a new seed."""
        self._kept_seed.unlink()

    def result(self, step: Step, tree: Tree) -> Result | None:
        """Returns what stands for this tree. A pass with untested parts stands only for the run that it belongs to."""
        path = self._folder / f"{step.name}.json"
        found = Result(**json.loads(path.read_text())) if path.exists() else None
        if found is None or found.digest != step.digest(tree):
            return None
        needs_this_seed = found.untested or (self._asked is not None and step.kind == "area")
        return None if found.passed and needs_this_seed and found.seed != self.seed else found

    def run(self, step: Step) -> Result:
        """Keeps a pass, and a failure in which a test was red. Others, as a server that does not install, say nothing."""
        tree = self._tree()
        digest, before, started = step.digest(tree), self.result(step, tree), time.monotonic()
        earlier_failure = before is not None and not before.passed
        status, output = self._output_of(step, self._folder / f"{step.name}.{'again.log' if earlier_failure else 'log'}")
        red = _counted(output, "failed|errors?|skipped|xfailed")
        untested = sorted({"".join(found) for found in _UNTESTED.findall(output)})
        seconds = round(time.monotonic() - started)
        result = Result(digest, self.seed, status == red == 0, _counted(output, "passed"), red, untested, seconds)
        if (result.passed or (red and status in (0, 1))) and not earlier_failure and digest == step.digest(self._tree()):
            _replace(self._folder / f"{step.name}.json", json.dumps(asdict(result)))
        return result

    def _output_of(self, step: Step, log: Path) -> tuple[int, str]:
        command = [*step.command]
        variables = {name: value for name, value in os.environ.items() if name not in ("PYTEST_ADDOPTS", "SEED")}
        if step.kind == "area":
            measured = self._folder / f"{step.name}.costs"
            measured.unlink(missing_ok=True)
            command += ["--durations=5", "--color=no", f"--seed={self.seed}"] + [f"--measure={measured}"] * stopwatch.POSSIBLE
            variables["PYTHONHASHSEED"] = str(self.seed)
        with (
            log.open("wb", buffering=0) as file,
            subprocess.Popen(
                command, cwd=self._root, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            ) as process,
        ):
            assert process.stdout is not None
            while piece := os.read(process.stdout.fileno(), 65536):
                file.write(piece)
                sys.stdout.buffer.write(piece)
                sys.stdout.flush()
        return process.returncode, log.read_text(errors="replace")

    def resume(self, title: str, steps: Sequence[Step]) -> bool:
        """Runs the steps that have no result, also after one has failed. Returns whether all have passed on today's tree."""
        print(f"{title}: SEED={self.seed}", flush=True)
        for number, step in enumerate(steps, 1):
            known = self.result(step, self._tree())
            print(f"{title}: {number} of {len(steps)}, {step.name}: {self._said(step, known) if known else 'runs'}", flush=True)
            if not known:
                self.run(step)
        return self.report(title, steps)

    def report(self, title: str, steps: Sequence[Step]) -> bool:
        tree = self._tree()
        results = [(step, self.result(step, tree)) for step in steps]
        for step, result in results:
            print(f"  {step.name:<20} {self._said(step, result)}")
        passes = [(step, result) for step, result in results if result and result.passed]
        if len(passes) < len(steps):
            names = " ".join(step.name for step, result in results if not (result and result.passed))
            print(f"{title}: FAILED: {names} (SEED={self.seed})")
            return False
        cases, again = (sum(result.cases for step, result in passes if step.kind == kind) for kind in ("area", "leg"))
        untested = "; ".join(sorted({one for _, result in passes for one in result.untested}))
        print(
            f"{title}: passed, {cases} cases"
            + f", and {again} with other versions" * bool(again)
            + f" (SEED={self.seed})"
            + f"; NOT TESTED: {untested}" * bool(untested)
        )
        return True

    def _said(self, step: Step, result: Result | None) -> str:
        path = FOLDER / step.name
        if result is None:
            return f"has no result for this tree: its files have changed meanwhile, or see {path}.log"
        if result.passed:
            counted = f"{result.cases} cases in " * bool(result.cases)
            return f"has passed, {counted}{result.seconds} s" + f", SEED={result.seed}" * (step.kind == "area")
        return f"has {result.red} red, SEED={result.seed}: see {path}.log. If the machine was the cause, delete {path}.json"
