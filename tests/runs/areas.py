"""Reads ``areas.toml``, and says which area has a test."""

import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath

from tests.releases.listed import RELEASES
from tests.suite.costs import Cost, file_of, total
from tests.suite.lanes import LANES
from tests.suite.tiers import TABLE as TIERS
from tests.suite.tiers import listed_tier

TABLE = tomllib.loads(Path(__file__).with_name("areas.toml").read_text())
ALONE = "alone"
"""The area of the tiers that run one test at a time, whatever their folder."""
RELEASE = "release"
"""The first word in the name of an earlier release's area."""


def within(path: str, place: str) -> bool:
    return f"{path}/".startswith(f"{place.rstrip('/')}/")


def is_test_file(path: str) -> bool:
    return PurePosixPath(path).match("test_*.py")


@dataclass(frozen=True)
class Selection:
    """Files and folders of tests, as paths from the root."""

    tests: Sequence[str]
    without: Sequence[str] = ()
    only_release: str | None = None
    """Takes only the cases whose ids name this commit."""
    without_releases: Sequence[str] = ()

    def has(self, path: str) -> bool:
        return any(within(path, one) for one in self.tests) and not any(within(path, one) for one in self.without)

    def takes(self, case: str) -> bool:
        """Says whether a case in one of the selected files is of a selected release."""
        return (self.only_release or "") in case and not any(commit in case for commit in self.without_releases)

    def arguments(self) -> list[str]:
        words = self.only_release or " and ".join(f"not {commit}" for commit in self.without_releases)
        return [*self.tests, *(f"--ignore={one}" for one in self.without), *(("-k", words) if words else ())]


def areas_of(listed: Mapping[str, Sequence[str]]) -> dict[str, Selection]:
    """What an area names is taken out of another's folder."""
    places = {name: [f"tests/{one}" for one in tests] for name, tests in listed.items()}
    everything = [one for tests in places.values() for one in tests]
    return {
        name: Selection(tests, [one for one in everything if one not in tests and Selection(tests).has(one)])
        for name, tests in places.items()
    }


def split_by_release(areas: Mapping[str, Selection], names: Sequence[str], earlier: Sequence[str]) -> dict[str, Selection]:
    """Moves the cases of each ``earlier`` commit out of the named areas, into an area for that commit."""
    tests = [place for name in names for place in areas[name].tests]
    return {
        **areas,
        **{name: replace(areas[name], without_releases=earlier) for name in names},
        **{f"{RELEASE}-{commit}": Selection(tests, only_release=commit) for commit in earlier},
    }


AREAS = split_by_release(areas_of(TABLE["areas"]), TABLE["by_release"], [one.commit for one in RELEASES[:-1]]) | {
    ALONE: Selection(sorted({f"tests/{file_of(pattern)}" for tier in ("smoke", "alone") for pattern in TIERS[tier]}))
}


def lanes_of(name: str) -> int:
    return 1 if name == ALONE else TABLE["lanes"].get(RELEASE if name.startswith(f"{RELEASE}-") else name, LANES)


def homeless(files: Sequence[str], areas: Mapping[str, Selection] = AREAS) -> Iterator[str]:
    """Complains of each file of tests that no area has, or several."""
    for path in filter(is_test_file, files):
        names = [name for name, area in areas.items() if name != ALONE and not area.only_release and area.has(path)]
        if within(path, "tests") and len(names) != 1:
            yield f"{path} is in {' and '.join(names) or 'no area'}; give it one in tests/runs/areas.toml"


def area_of(case: str, areas: Mapping[str, Selection] = AREAS) -> str:
    if listed_tier(case) in ("smoke", "alone"):
        return ALONE
    return next(name for name, area in areas.items() if area.has(f"tests/{file_of(case)}") and area.takes(case))


def cost_of(name: str, recorded: Mapping[str, Cost], areas: Mapping[str, Selection] = AREAS) -> Cost:
    files = {file for file in {*map(file_of, recorded)} if areas[name].has(f"tests/{file}")}
    return total(
        cost
        for case, cost in recorded.items()
        if file_of(case) in files and areas[name].takes(case) and (listed_tier(case) in ("smoke", "alone")) == (name == ALONE)
    )


def too_large(recorded: Mapping[str, Cost], areas: Mapping[str, Selection] = AREAS) -> Iterator[str]:
    for name in areas:
        budget = {"processor_s": TABLE["budget"]["processor_s"], "elapsed_s": TABLE["budget"]["lane_s"] * lanes_of(name)}
        for field, seconds in cost_of(name, recorded, areas)._asdict().items():
            if seconds > budget[field]:
                yield (
                    f"the area {name} has {field} = {seconds:.0f} on record, and the budget is {budget[field]}; "
                    "make its tests cheaper, or divide it in tests/runs/areas.toml"
                )
