"""A saga owes its open steps, and the undos that it may still send."""

from contextlib import closing

import pytest

from bothends.stores import open_store
from bothends.stores.operations import consumer_rows
from bothends.stores.steps import run
from tests.features.sagas.trips import Book, Booked, Full, Wanted

pytestmark = pytest.mark.slow


def find(world, *, whole=True):
    store = open_store(world.url)
    with closing(store.connect()) as connection:
        found = run(consumer_rows.find_owed(store.admin, whole=whole), connection)
    return {(one.kind, one.type): count for one, count in found.items()}


def test_an_undo_is_owed_until_its_step_can_no_longer_be_undone(world):
    world.deploy()
    world.add(Wanted("t", "abc"))
    assert find(world) == {("open instance", ""): 1, ("saga step", "part.book"): 3, ("undo", "part.free"): 3}
    world.answer(Book("a"), Booked())
    world.answer(Book("b"), Full())
    assert find(world) == {("open instance", ""): 1, ("saga step", "part.book"): 1, ("undo", "part.free"): 2}


def test_only_a_whole_search_reads_every_page(world, monkeypatch):
    monkeypatch.setattr(consumer_rows, "SAMPLE", 2)
    world.deploy()
    world.add(*(Wanted(key, key) for key in "abcde"))
    assert [find(world, whole=whole)["undo", "part.free"] for whole in (True, False)] == [5, 2]
