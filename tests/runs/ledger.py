"""Runs steps, and stores each one's result, so that an interrupted run resumes.

A pass stands until a file that the step depends on is saved, added or removed. A red test stands, however its run has ended,
until any file changes: to run it again unchanged would hide a race. Since any change gives it a second try, each report names
the earlier red tests until all has passed. A pass with untested parts is not stored.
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
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from tests.runs.changes import git
from tests.runs.steps import Step
from tests.suite import outcomes, stopwatch

FOLDER = Path("build/runs")
_SHOW_EVERY_S = 0.2


@dataclass(frozen=True)
class Result:
    step: str
    saved_at: dict[str, int]
    """When each file of the checkout had last been saved, as the step began."""
    seed: int
    passed: bool = False
    cases: int = 0
    seconds: int = 0
    red: list[str] = field(default_factory=list)
    untested: list[str] = field(default_factory=list)


def write_at_once(path: Path, text: str) -> None:
    """A kill leaves the old text or the new."""
    path.with_suffix(".new").write_text(text, "utf-8")
    path.with_suffix(".new").replace(path)


def _read[T](path: Path, parse: Callable[[str], T]) -> T | None:
    try:
        return parse(path.read_text("utf-8")) if path.exists() else None
    except TypeError, ValueError:
        sys.exit(f"{path} is damaged, or from another version of the suite; delete it")


def _saved_at(root: Path) -> dict[str, int]:
    listed = git(root, "ls-files", "--cached", "--others", "--exclude-standard")
    return {path: (root / path).stat().st_mtime_ns for path in listed if (root / path).exists()}


class Ledger:
    """With ``seed``, only the results of that seed count for an area."""

    def __init__(self, root: Path, seed: int | None = None) -> None:
        self._root, self._folder, self._asked = root, root / FOLDER, seed
        self._folder.mkdir(parents=True, exist_ok=True)
        self._kept_seed, self._were_red = self._folder / "seed", self._folder / "were-red"
        kept = _read(self._kept_seed, int) if seed is None else seed
        self.seed = random.randrange(2**15) if kept is None else kept
        self._partial: dict[str, Result] = {}
        """This run's passes with untested parts."""

    @contextmanager
    def open(self) -> Iterator[None]:
        """Keeps other runs of this checkout out."""
        with (self._folder / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                sys.exit("another run of areas works in this checkout; wait for it, or stop it")
            if not self._kept_seed.exists():
                write_at_once(self._kept_seed, str(self.seed))
            yield

    def close(self) -> None:
        """Ends a run in which all has passed. The next draws a new seed."""
        self._kept_seed.unlink()
        self._were_red.unlink(missing_ok=True)

    def result(self, step: Step) -> Result | None:
        """Returns what stands for the checkout as it is now."""
        path = self._folder / f"{step.name}.json"
        found = self._partial.get(step.name) or _read(path, lambda text: Result(**json.loads(text)))
        if found is None or found.step != step.described():
            return None
        changed = {file for file, _ in found.saved_at.items() ^ _saved_at(self._root).items()}
        if not found.passed:
            red = outcomes.read(path.with_suffix(".outcomes"), "red")
            return replace(found, red=red) if red and not changed else None
        if any(map(step.depends_on, changed)):
            return None
        return None if step.kind == "area" and self._asked not in (None, found.seed) else found

    def run(self, step: Step) -> Result:
        """A failure without a red test, as of a server that does not install, is no result. Nor is a second try."""
        before, started = self.result(step), time.monotonic()
        name = f"{step.name}-again" if before and not before.passed else step.name
        path, begun = self._folder / f"{name}.json", Result(step.described(), _saved_at(self._root), self.seed)
        self._clear(path)
        write_at_once(path, json.dumps(asdict(begun)))
        status = self._execute(step, path)
        for case in outcomes.unfinished(path.with_suffix(".outcomes")):
            outcomes.append(path.with_suffix(".outcomes"), "red", case)
        passed, red, untested = (outcomes.read(path.with_suffix(".outcomes"), one) for one in ("passed", "red", "untested"))
        untested += re.findall(r"(?m)^versions: (\S+): NOT TESTED", path.with_suffix(".log").read_text(errors="replace"))
        seconds = round(time.monotonic() - started)
        result = replace(begun, passed=not (status or red), cases=len(passed), seconds=seconds, red=red, untested=untested)
        if red:  # a file that was saved during the run is no fix, so it must not earn a second try
            write_at_once(path, json.dumps(asdict(replace(result, saved_at=_saved_at(self._root)))))
        elif result.passed and not untested:
            write_at_once(path, json.dumps(asdict(result)))
        elif result.passed and name == step.name:
            self._partial[name] = result
        return result

    def _clear(self, path: Path) -> None:
        """Removes what the step's last run has left. If that had red tests, their names and the log stay."""
        if (red := outcomes.read(path.with_suffix(".outcomes"), "red")) and path.with_suffix(".log").exists():
            log = path.with_suffix(".log").replace(path.with_suffix(".red.log"))
            outcomes.append(self._were_red, "red", f"{red[0]} ({len(red)} red, see {log.relative_to(self._root)})")
        for old in (".json", ".outcomes", ".costs"):
            path.with_suffix(old).unlink(missing_ok=True)

    def _execute(self, step: Step, path: Path) -> int:
        """Shows the output as it comes. It goes through a file: a server that outlives the step would hold a pipe open."""
        command, variables = [*step.command], {**os.environ}
        if step.kind != "static":
            command += [f"--outcomes={path.with_suffix('.outcomes')}"]
        if step.kind == "area":
            command += ["--durations=5", f"--seed={self.seed}"]
            command += [f"--measure={path.with_suffix('.costs')}"] if stopwatch.POSSIBLE else []
            variables["PYTHONHASHSEED"] = str(self.seed)
        with (
            path.with_suffix(".log").open("wb") as log,
            path.with_suffix(".log").open("rb") as shown,
            subprocess.Popen(command, cwd=self._root, env=variables, stdout=log, stderr=log) as process,
        ):
            while process.returncode is None:
                with suppress(subprocess.TimeoutExpired):
                    process.wait(_SHOW_EVERY_S)
                sys.stdout.buffer.write(shown.read())
                sys.stdout.flush()
        return process.returncode

    def resume(self, title: str, steps: Sequence[Step]) -> bool:
        """Runs the steps that have no result, also after one has failed. Returns whether all have passed on today's tree."""
        write_at_once(self._kept_seed, str(self.seed))
        print(f"{title}: SEED={self.seed}", flush=True)
        for number, step in enumerate(steps, 1):
            known = self.result(step)
            print(f"{title}: {number} of {len(steps)}, {step.name}: {self._said(step, known) if known else 'runs'}", flush=True)
            if not known:
                self.run(step)
        return self.report(title, steps)

    def report(self, title: str, steps: Sequence[Step]) -> bool:
        results = [(step, self.result(step)) for step in steps]
        for step, result in results:
            print(f"  {step.name:<20} {self._said(step, result)}")
        for earlier in outcomes.read(self._were_red, "red"):
            print(f"  red in an earlier try, and a race unless a change has fixed it: {earlier}")
        passes = [(step, result) for step, result in results if result and result.passed]
        if len(passes) < len(steps):
            names = " ".join(step.name for step, result in results if not (result and result.passed))
            print(f"{title}: FAILED: {names} (SEED={self.seed})")
            return False
        cases, again = (sum(result.cases for step, result in passes if step.kind == kind) for kind in ("area", "leg"))
        untested = "; ".join(sorted({one for _, result in passes for one in result.untested}))
        print(
            f"{title}: {'passed in part' if untested else 'passed'}, {cases} cases"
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
        return (
            f"has {len(result.red)} red, SEED={result.seed}, first {result.red[0]}: see {path}.log. "
            f"If the machine was the cause, delete {path}.json"
        )
