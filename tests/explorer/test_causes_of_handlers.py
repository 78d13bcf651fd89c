"""A time, a variable or a commit that has no part in a handler's difference is not named as its cause."""

from contextlib import closing

import pytest

from bothends import Service
from bothends.explorer.findings.causes import FindingCause
from tests.explorer.planted import connect, script
from tests.explorer.planted.events import ONE, Paid
from tests.explorer.replaying import DUPLICATE, replay

pytestmark = pytest.mark.slow

TABLES = """
create table booked (no text, at text default current_timestamp);
create table workers as select 0 as alive;
"""
calls = []


def commits():
    with closing(connect()) as other, other:
        other.execute("update workers set alive = 1")


@pytest.mark.parametrize("unrelated", [int, lambda: calls.append(1), commits], ids=["a time", "a variable", "a commit"])
def test_a_plain_double_insert_lacks_a_mark(unrelated, tmp_path, monkeypatch):
    monkeypatch.setenv("PLANTED_DATABASE", str(tmp_path / "shop.db"))
    service = Service("shop")

    @service.consumer("book", inbox=False).handle(Paid, effects=True)
    def book(paid, ctx):
        unrelated()
        ctx.begin().execute("insert into booked (no) values (?)", [paid.order])

    report = replay(DUPLICATE, service, [ONE], start=lambda db: script(db, TABLES), database=f"sqlite:///{tmp_path}/shop.db")
    assert [finding.cause for finding in report.findings] == [FindingCause.NO_MARK], str(report)
