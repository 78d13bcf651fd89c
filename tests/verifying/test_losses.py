"""What the broker loses is named, and the printed command brings it back."""

from tests.verifying.conftest import on_both_stores, on_log_and_queue
from tests.waiting import until


@on_both_stores
@on_log_and_queue
def test_single_events_a_run_and_the_very_last_are_named_and_repaired(ends):
    ends.start()
    run = [f"b{n}" for n in range(30)]
    ends.add("a1", "c1", "_1", "d1", lost={"c1", "_1"})
    ends.add(*run, lost=True)
    ends.add("a2", "e1", lost={"e1"})
    ends.compared()
    assert ends.missing() == sorted(["c1", "_1", "e1", *run])
    finding = ends.findings()["events_missing"]
    assert f"33 events of shop in topic {ends.topic} are {'overdue' if 'queue' in ends.broker else 'lost'}" in finding["what"]
    assert f"`{ends.verified()['repair']}`" in finding["fix"]
    assert ends.verified()["until"] <= ends.verified()["missing_since"]
    ends.repair()
    ends.whole()
    assert sorted(ends.effects()) == sorted(["a1", "a2", "c1", "d1", "e1", "_1", *run])
    assert [id for id in ends.effects() if id in run] == run
    assert (ends.findings(), ends.dead()) == ({}, [])
    assert until(lambda: ends.verified()["until"] > finding["what"].rpartition(" ")[2])
