from types import SimpleNamespace

import pytest

from bothends.engine.handling.transactions.verdict import StalledConnectionSide
from bothends.engine.worker.clock_thread import DatabaseClock, PauseDetector


def test_what_goes_on_is_not_broken_and_a_pause_is_remembered() -> None:
    detector = PauseDetector(2.0, 10.0)
    for now_s in (11.0, 12.5, 14.0):
        detector.beat(now_s)
    assert not detector.has_paused_since(10.0, 15.5)
    assert detector.has_paused_since(10.0, 16.0), "it lasts"
    detector.beat(17.0)
    assert detector.has_paused_since(16.5, 17.5), "it ended after 16.5"
    assert not detector.has_paused_since(17.0, 18.0), "it had ended before"


@pytest.fixture
def time(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    fake = SimpleNamespace(now_s=100.0, monotonic=lambda: fake.now_s)
    monkeypatch.setattr("bothends.engine.worker.clock_thread.time", fake)
    return fake


@pytest.mark.parametrize(
    ("ticks", "answers", "silence"),
    [
        (True, True, StalledConnectionSide.NONE),
        (True, False, StalledConnectionSide.DATABASE),
        (False, False, StalledConnectionSide.PROCESS),
        (False, True, StalledConnectionSide.PROCESS),
    ],
)
def test_a_watch_tells_which_side_stood_still_since_it_began(
    time: SimpleNamespace,
    ticks: bool,
    answers: bool,
    silence: StalledConnectionSide,
) -> None:
    """A frozen process hears no database either, so its own pause counts first."""

    def second(*, ticks: bool = True, answers: bool = True) -> None:
        time.now_s += 1.0
        if ticks:
            clock.note_tick()
        if answers:
            clock.note_answer()

    clock = DatabaseClock(2.0)
    clock.start()
    watched = clock.watch_for_silence()
    second(ticks=ticks, answers=answers)
    assert watched() is StalledConnectionSide.NONE
    second(ticks=ticks, answers=answers)
    assert watched() is silence, "it lasts"
    second()
    later = clock.watch_for_silence()
    second()
    assert (watched(), later()) == (silence, StalledConnectionSide.NONE)


def test_a_clock_that_was_not_started_knows_no_silence(time: SimpleNamespace) -> None:
    watched = DatabaseClock(2.0).watch_for_silence()
    time.now_s += 60.0
    assert watched() is StalledConnectionSide.NONE
