"""Lets today's code erase a key from the records that a release has left in its PostgreSQL broker."""

from tests.releases.stored import rows
from tests.releases.stored.depot import app, story
from tests.releases.stored.depot.sites import tables


def keys():
    found = [row for name, table in tables(app.DATABASE).items() if name.startswith("broker records_") for row in table]
    return [None if row["key"] is None else rows.text(row["key"]) for row in found]


if __name__ == "__main__":
    story.make_tables()
    story.command("topics", "create")  # upgrades the broker's tables
    before = keys()
    story.command("erase", "--key", "a", "--unhandled", "--shared", "--yes")  # a restored database counts as another one
    assert "a" in before
    assert sorted(keys(), key=str) == sorted((None if key == "a" else key for key in before), key=str), keys()
    print("erased")
