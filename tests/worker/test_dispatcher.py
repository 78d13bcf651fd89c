"""Which thread a message goes to: keys are never split, quick work fills one thread, slow work is spread."""

from hypothesis import given
from hypothesis import strategies as st

from bothends.worker.dispatcher import SOON_S, Dispatcher, DispatchKey

A, B = ("orders", b"a"), ("orders", b"b")


def dispatch(dispatcher: Dispatcher, key: DispatchKey | None, now_s: float) -> int:
    return dispatcher.dispatch([key], now_s)[0]


def quick(dispatcher: Dispatcher) -> None:
    """Batches of 100 in a millisecond each."""
    for n in range(50):
        dispatcher.begin(0, n)
        dispatcher.end(0, n + 0.001, 100)


def test_until_something_is_known_each_thread_gets_one() -> None:
    dispatcher = Dispatcher(3)
    assert [dispatch(dispatcher, ("t", bytes([n])), 0.0) for n in range(3)] == [0, 1, 2]


def test_quick_messages_share_a_thread_and_what_would_wait_goes_to_the_next() -> None:
    dispatcher = Dispatcher(4)
    quick(dispatcher)
    chosen = [dispatch(dispatcher, None, 0.0) for _ in range(10_000)]
    assert chosen[:1000] == [0] * 1000
    assert {n: chosen.count(n) > 1000 for n in range(4)} == dict.fromkeys(range(4), True)


def test_a_line_stays_on_its_thread_while_any_of_it_is_there() -> None:
    dispatcher = Dispatcher(4)
    assert (dispatch(dispatcher, A, 0.0), dispatch(dispatcher, B, 0.0), dispatch(dispatcher, B, 0.0)) == (0, 1, 1)
    dispatcher.leave(0, [A])
    dispatcher.leave(1, [B])
    assert dispatch(dispatcher, B, 0.0) == 1
    dispatcher.leave(1, [B, B])
    assert dispatch(dispatcher, B, 0.0) == 0


def test_nothing_new_waits_behind_a_batch_that_takes_its_time() -> None:
    dispatcher = Dispatcher(2)
    quick(dispatcher)
    assert dispatch(dispatcher, A, 100.0) == 0
    dispatcher.begin(0, 100.0)
    assert dispatch(dispatcher, B, 100.0 + 2 * SOON_S) == 1
    assert dispatch(dispatcher, A, 100.0 + 2 * SOON_S) == 0, "its key goes before"


def test_slow_messages_are_spread_evenly() -> None:
    dispatcher = Dispatcher(4)
    dispatcher.begin(0, 0.0)
    dispatcher.end(0, 10.0, 1)
    chosen = [dispatch(dispatcher, None, 20.0) for _ in range(40)]
    assert [chosen.count(n) for n in range(4)] == [10] * 4


_STEPS = st.sampled_from(["dispatch", "leave", "begin", "end"])
_moves = st.lists(st.tuples(_STEPS, st.integers(0, 4), st.floats(0, 1)), max_size=80)


@given(_moves)
def test_a_line_is_never_on_two_threads_and_loads_add_up(moves: list[tuple[str, int, float]]) -> None:
    dispatcher = Dispatcher(3)
    there: list[tuple[int, DispatchKey | None]] = []
    now_s = 0.0
    for what, which, wait_s in moves:
        now_s += wait_s
        if what == "dispatch":
            key = ("t", bytes([which])) if which else None
            there.append((dispatch(dispatcher, key, now_s), key))
        elif what == "leave" and there:
            thread, key = there.pop(which % len(there))
            dispatcher.leave(thread, [key])
        elif what == "begin":
            dispatcher.begin(which % 3, now_s)
        elif what == "end":
            dispatcher.end(which % 3, now_s, which)
        for key in {key for _, key in there if key is not None}:
            assert len({thread for thread, other in there if other == key}) == 1
    assert dispatcher._loads == [sum(thread == n for thread, _ in there) for n in range(3)]
    assert len(dispatcher._keys) == len({key for _, key in there if key is not None})
