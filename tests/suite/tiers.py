"""Puts each test into a tier.

``tiers.toml`` names the tests of the smoke, alone and long tiers. Any other test is in the contract tier if it needs a service,
and in the logic tier if not.
"""

import fnmatch
import functools
import re
import tomllib
from pathlib import Path

import pytest

from tests.suite.services import needed_by

TIERS = ("logic", "contract", "smoke", "long", "alone")
TABLE = tomllib.loads(Path(__file__).with_name("tiers.toml").read_text())


def matches(pattern: str, nodeid: str) -> bool:
    """A pattern is the beginning of a test's id without ``tests/``. In it ``*`` stands for any text."""
    return bool(_compiled(pattern).match(nodeid.removeprefix("tests/")))


@functools.cache
def _compiled(pattern: str) -> re.Pattern[str]:
    return re.compile(fnmatch.translate(f"{pattern.replace('[', '[[]')}*"))


@functools.cache
def listed_tier(nodeid: str) -> str | None:
    """Returns the tier that the table gives to a test, if any."""

    def listed(name: str) -> bool:
        return any(matches(pattern, nodeid) for pattern in TABLE[name])

    for tier in ("smoke", "alone"):
        if listed(tier):
            return tier
    return "long" if listed("long") and not listed("not_long") else None


def tier_of(item: pytest.Item) -> str:
    return listed_tier(item.nodeid) or ("contract" if needed_by(item) else "logic")


def _turn(item: pytest.Item) -> int:
    """Smoke tests come last, in the order of the table."""
    return next((turn for turn, pattern in enumerate(TABLE["smoke"]) if matches(pattern, item.nodeid)), -1)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", help=f"run only these tiers, with commas between them: {', '.join(TIERS)}")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """A run of tiers whose files the table names collects no others."""
    wanted = (config.getoption("tier") or "logic").split(",")
    if collection_path.suffix == ".py" and {*wanted} <= {"smoke", "alone"}:
        files = [pattern.partition("::")[0] for tier in wanted for pattern in TABLE[tier]]
        return not any(matches(file, collection_path.relative_to(config.rootpath).as_posix()) for file in files) or None
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    wanted = set((config.getoption("tier") or ",".join(TIERS)).split(","))
    if unknown := wanted - set(TIERS):
        raise pytest.UsageError(f"there is no tier {min(unknown)!r}; there are: {', '.join(TIERS)}")
    kept, deselected = [], []
    for item in items:
        (kept if tier_of(item) in wanted else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = kept if config.getoption("seed") is not None else sorted(kept, key=_turn)
