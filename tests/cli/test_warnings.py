"""Lasting warnings of workers reach ``health``, which stays green, and they end by themselves."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from bothends import Service
from bothends.admin.purge import retentions_sharing_tables
from bothends.brokers import open_broker
from bothends.engine.worker.registration import register
from bothends.errors import ConfigError
from bothends.features import wiring
from bothends.runtime import purger
from bothends.service.application import load
from bothends.stores import open_store, warnings
from bothends.stores.troubles import HealthProblem
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow


def _warned(bothends: Cli) -> list[tuple[str, str]]:
    found = bothends.json("health")
    assert found["ok"]
    return [(one["where"], one["kind"]) for one in found["warnings"]]


def test_a_purge_that_fails_is_a_warning_until_one_succeeds(bothends: Cli, shelf: Shelf) -> None:
    def rounds() -> Iterator[bool]:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(purger, "purge", refuse)
            yield False
        assert _warned(bothends) == [("inventory", "not_purged")]
        assert (bothends("health"), "keep is too short" in bothends.err) == ("healthy\n", True)
        yield False
        yield True

    def refuse(*_: object, **__: object) -> None:
        raise ConfigError("keep is too short")

    stops = rounds()
    events: Any = SimpleNamespace(wait=lambda _: next(stops), is_set=lambda: False, set=lambda: None)
    app = load("shop")
    purger.RetentionPurger(
        shelf.store, None, [], app.settings["inventory"], retentions_sharing_tables(app, app.services[0])
    ).run(events, events)
    assert _warned(bothends) == []


def test_a_database_at_a_new_address_is_a_warning(bothends: Cli, shelf: Shelf, project: Path) -> None:
    consumer = Service("inventory").consumer("stock")
    os.symlink(project, project / "again")
    bothends("topics", "create")
    with closing(open_broker("memory://addresses")) as broker:
        for folder, kinds in ((project, []), (project, []), (project / "again", ["group_used_from_another_address"])):
            register(
                consumer,
                open_store(f"sqlite:///{folder}/shop.db"),
                broker,
                prefix="",
                adopt=False,
                services=None,
                go_on=lambda: True,
                features=wiring,
            )
            assert [kind for _, kind in _warned(bothends)] == kinds


@pytest.mark.parametrize(("place", "lasts_s"), [("inventory", -1), ("another-application", 3_600)])
def test_a_warning_that_has_ended_or_is_another_applications_is_left_out(
    bothends: Cli,
    shelf: Shelf,
    place: str,
    lasts_s: float,
) -> None:
    shelf.run(warnings.note(shelf.admin, place, HealthProblem("some", "what", "fix"), lasts_s))
    assert _warned(bothends) == []
