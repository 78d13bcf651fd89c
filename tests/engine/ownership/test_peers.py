"""Who ends the session of a process that is frozen, or only seems so. The server's own timeout is an hour away."""

import signal

import psutil
import pytest

from tests.engine.ownership.conftest import BOTH, Site

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("peer", ["worker", "relay"])
def test_a_peer_frees_the_locks_of_a_frozen_process(site: Site, peer: str) -> None:
    frozen = site.start(*BOTH, attempts=100, lease_s=2.0)
    site.start(*["answering"] * (peer == "worker"), relay=peer == "relay", lease_s=2.0)
    site.begin(*BOTH)
    frozen.send_signal(signal.SIGSTOP)
    site.until(lambda: site.unlocked() == BOTH)
    site.open_gates(*BOTH)
    frozen.send_signal(signal.SIGCONT)
    effects, dead = site.settled(2)
    assert ([id for id, _ in effects], dead) == (BOTH, [])


@pytest.mark.parametrize("consumer", BOTH)
def test_a_handler_that_always_freezes_its_process_is_charged(site: Site, consumer: str) -> None:
    worker = psutil.Process(site.start(consumer, attempts=2, lease_s=1.0).pid)
    site.start(relay=True, lease_s=1.0)
    site.send(consumer, "freeze")

    def is_dead() -> bool:
        if worker.status() == psutil.STATUS_STOPPED and site.unlocked():
            worker.resume()
        return bool(site.dead())

    site.until(is_dead)
    assert (site.effects(), site.dead()) == ([], [(consumer, "handler_timeout", 2)])
