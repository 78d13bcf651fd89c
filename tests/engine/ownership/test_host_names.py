"""Machines that have the same host name, as all instances of Cloud Run do."""

import socket
import sys
from collections.abc import Iterator

import pytest

from bothends.base.system import processes
from bothends.base.system.processes import lives, this_process
from tests.engine.ownership.conftest import Site


@pytest.mark.slow
def test_two_machines_do_not_take_each_other_for_dead(site: Site) -> None:
    site.start("sync", module="machine", relay=True, lease_s=60.0)
    site.begin("sync")
    relay = site.until(lambda: site.sql("select id from bothends.relays"))
    site.start("async", "sync", module="machine", relay=True, lease_s=60.0)
    site.send("async")
    site.until(lambda: site.runs("async") or site.sql("select from bothends.parked"))
    assert site.notes() == ["began sync"]
    assert site.sql("select id from bothends.relays order by id limit 1") == relay
    site.until(lambda: len(site.sql("select from bothends.meta where name like 'worker:%'")) == 3)


@pytest.fixture
def become(monkeypatch: pytest.MonkeyPatch) -> Iterator:
    """Returns a function that moves this process to a machine with that boot id and namespace, and returns its two names."""

    def move(boot: str, name_space: str = "4026531836") -> tuple[str, str]:
        monkeypatch.setattr(processes, "boot_id", lambda: boot)
        monkeypatch.setattr(processes, "_name_space", lambda: name_space)
        processes._machine.cache_clear()
        return this_process(has_server=True), this_process(has_server=False)

    monkeypatch.setattr(sys, "platform", "linux")
    yield move
    processes._machine.cache_clear()


@pytest.mark.parametrize(
    ("there", "here", "can_tell"),
    [
        (("a",), ("a",), True),
        (("a",), ("b",), False),
        (("a", "1"), ("a", "2"), False),
        (("a", "0"), ("a", "0"), False),
        (("unknown",), ("unknown",), False),
    ],
    ids=["one machine", "two machines", "two containers", "hidden namespaces", "no boot id"],
)
def test_a_process_is_judged_only_where_it_can_be_seen(become, there, here, can_tell) -> None:
    other, _ = become(*there)
    me, _ = become(*here)
    assert lives(me, has_server=True) is True
    assert lives(f"{other}1", has_server=True) is (False if can_tell else None)


def test_without_a_server_a_process_from_before_a_reboot_has_ended(become) -> None:
    _, name = become("a")
    become("b")
    assert name.startswith(f"{socket.gethostname()[:40]}/4026531836:"), "the stored form"
    assert (lives(f"{name}1", has_server=False), lives(f"{name}1", has_server=True)) == (False, None)
