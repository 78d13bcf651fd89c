"""A threads: ready when all are, stopped together, and honest about what broke."""

import threading

import pytest

from bothends.errors import ConfigError, PositionLost
from bothends.runtime.threads import ComponentThreadGroup, RelayOrWorkerRunHandle
from tests.waiting import HANG_S


def works(name: str = "w", *, helps: bool = False) -> RelayOrWorkerRunHandle:
    def run(stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        stop.wait(HANG_S)

    return RelayOrWorkerRunHandle(name, run, helps=helps)


def fails(error: BaseException, name: str = "f") -> RelayOrWorkerRunHandle:
    def run(stop: threading.Event, ready: threading.Event) -> None:
        raise error

    return RelayOrWorkerRunHandle(name, run)


def started(*components: RelayOrWorkerRunHandle) -> ComponentThreadGroup:
    settled = threading.Event()

    def changed() -> None:
        if threads.is_ready():
            settled.set()

    threads = ComponentThreadGroup(components, changed)
    threads.start()
    assert settled.wait(HANG_S)
    return threads


def test_ready_then_drained() -> None:
    threads = started(works("a"), works("b"))
    assert threads.problems() == []
    assert threads.is_alive()
    assert threads.stop(HANG_S)
    assert threads.first_error() is None
    assert not threads.has_work()


def test_what_broke_makes_it_not_alive() -> None:
    threads = started(works("a"), fails(RuntimeError("boom"), "b"))
    assert not threads.is_alive()
    assert threads.problems() == ["b: RuntimeError: boom"]
    assert threads.stop(HANG_S)


@pytest.mark.parametrize("error", [ConfigError("wrong"), PositionLost("t", 0, position=1, low=5, high=9)])
def test_what_an_operator_must_mend_does_not_take_others_along(error: Exception) -> None:
    threads = started(works("a"), fails(error, "b"))
    assert threads.is_alive()
    assert threads.has_work()
    assert threads.first_error() is error
    assert threads.stop(HANG_S)


def test_a_configuration_error_is_named_first() -> None:
    wrong = ConfigError("wrong")
    threads = started(fails(RuntimeError("x"), "a"), fails(wrong, "b"))
    assert threads.first_error() is wrong
    assert not threads.has_work()


def test_a_helper_is_no_reason_to_go_on() -> None:
    threads = started(fails(ConfigError("wrong")), works("counters", helps=True))
    assert not threads.has_work()
    assert threads.stop(HANG_S)


def test_a_thread_that_ends_unasked_is_a_problem() -> None:
    component = RelayOrWorkerRunHandle("ends", lambda stop, ready: ready.set())
    threads = started(component, works())
    assert component.has_ended.wait(HANG_S)
    assert threads.problems() == ["ends has ended"]
    assert not threads.is_alive()
    assert threads.stop(HANG_S)


def test_a_stop_has_a_bound() -> None:
    let_go = threading.Event()

    def run(stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        let_go.wait(HANG_S)

    threads = started(RelayOrWorkerRunHandle("stuck", run))
    assert threads.stop(0.05) is False
    let_go.set()
    assert threads.stop(HANG_S)


def test_a_stop_succeeds_without_a_helper_that_is_past_its_own_timeout() -> None:
    let_go = threading.Event()

    def run(stop: threading.Event, ready: threading.Event) -> None:
        ready.set()
        let_go.wait(2 * HANG_S)

    helper = RelayOrWorkerRunHandle("silent broker", run, helps=True, join_timeout_s=lambda: 0.0)
    assert started(works(), helper).stop(4 * HANG_S)
    assert not helper.ended
    let_go.set()
