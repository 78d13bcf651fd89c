"""A story folds long rows of reads, and keeps those on which a decision rests."""

from bothends.explorer.findings.stories import story_of
from bothends.explorer.world.boundaries import WORKER, Fault, FaultPointKind
from bothends.explorer.world.recorder import FaultInjectingRunRecorder

LOGIN = [f"select * from {table}" for table in ("config", "tokens", "users", "config")]


def story(statements, plan):
    recording = FaultInjectingRunRecorder(plan)
    recording.process, recording.consumer, recording.message = WORKER, "buy", "call #1"
    for text in statements:
        recording.arrive(FaultPointKind.SQL, text, users=True)
    return [line.text for line in story_of(recording, plan)]


def test_a_row_of_reads_is_folded_except_for_the_last_and_those_of_written_tables():
    decisive = ["select * from unlocks", "select * from hints", "insert into unlocks values (1)"]
    assert story([*LOGIN, *decisive], {}) == ["... 4 reads of config, tokens, users ...", *decisive]


def test_a_few_reads_are_all_told():
    assert story(LOGIN, {}) == LOGIN


def test_a_read_with_a_fault_is_told():
    told = story([*LOGIN, "select * from hints", *LOGIN], {4: Fault.FAILS})
    assert told == [*LOGIN, "select * from hints", "this fails, and did not happen", *LOGIN]


def test_attempts_that_fail_alike_are_told_once():
    recording = FaultInjectingRunRecorder({})
    recording.process, recording.consumer, recording.message = WORKER, "buy", "call #1"
    for error in ["busy", *["gone"] * 5, "locked"]:
        recording.arrive(FaultPointKind.RECEIVE, "call #1")
        recording.note("raises", error)
    told = [line.text for line in story_of(recording, {}) if line.text != "gets call #1"]
    assert told == ["raises busy", "raises gone", "... 4 more attempts like this ...", "raises locked"]
