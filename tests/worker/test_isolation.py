"""Who goes first when messages have to run alone in their process."""

from __future__ import annotations

import threading

from bothends.worker.isolation import Isolation
from tests.waiting import until
from tests.worker.working import join


def never() -> bool:
    return False


def test_work_that_waited_for_one_suspect_goes_before_the_next() -> None:
    isolation = Isolation()
    order: list[str] = []

    def suspect(name: str) -> None:
        assert isolation.seclude(never)
        order.append(name)
        isolation.unseclude()

    def quick() -> None:
        assert isolation.share(never)
        order.append("quick")
        isolation.unshare()

    assert isolation.seclude(never)
    threads = [threading.Thread(target=suspect, args=(str(n),)) for n in range(20)]
    for thread in threads:
        thread.start()
    until(lambda: isolation._waiting == 20)
    other = threading.Thread(target=quick)
    other.start()
    until(lambda: isolation._held_up == 1)
    isolation.unseclude()
    for thread in [*threads, other]:
        join(thread)
    assert order[0] == "quick"
    assert len(order) == 21


def test_work_that_gives_up_waiting_holds_up_no_suspect() -> None:
    isolation = Isolation()
    stop = threading.Event()
    assert isolation.seclude(never)
    answers: list[bool] = []
    thread = threading.Thread(target=lambda: answers.append(isolation.share(stop.is_set)))
    thread.start()
    until(lambda: isolation._held_up == 1)
    stop.set()
    join(thread)
    isolation.unseclude()
    assert answers == [False]
    assert isolation.seclude(never)
