"""The groups file of each release opens with its positions. ``record.py`` says what is in it."""

import sqlite3
from contextlib import closing

import pytest

from bothends.stores import open_store
from bothends.stores.groups import BrokerTopicInfo
from bothends.stores.steps import run
from tests.releases.listed import RELEASES
from tests.releases.rolling.record import RECORDED


@pytest.mark.parametrize(
    ("group", "log", "positions"),
    [
        ("shop.killed", BrokerTopicInfo("orders", "log-of-orders", 3), [7, 0, 2**62]),
        ("shop.stopped", BrokerTopicInfo("refunds", "log-of-refunds", 2), [12, 5]),
    ],
    ids=["killed", "stopped"],
)
@pytest.mark.parametrize("release", [release for release in RELEASES if release.groups_file], ids=str)
def test_a_member_goes_on_where_that_of_the_release_ended(tmp_path, release, group, log, positions):
    [dump] = (RECORDED / release.commit).iterdir()
    with closing(sqlite3.connect(tmp_path / dump.stem)) as db:
        db.executescript(dump.read_text())
    store = open_store(f"sqlite:///{tmp_path}/shop.db")
    rows = store.groups

    with closing(store.connect_groups()) as connection:
        before = run(rows.positions(group), connection)
        run(rows.join(group, "member-0", "new-process", [log.topic]), connection)
        share = run(rows.beat(group, "member-0", "new-process", [log], [log.topic], lease_s=600), connection)
        assert ([one.position for one in share.mine], share.missing) == (positions, [])

        run(rows.store(group, [one._replace(position=one.position + 1) for one in share.mine]), connection)
        assert run(rows.store(group, before), connection) == [], "the release's member can store no more"
        assert [one.position for one in run(rows.positions(group), connection)] == [one + 1 for one in positions]
