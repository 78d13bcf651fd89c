"""The tormentor on a deployment of files, with a fleet of idle processes: what is due is done, counted and told."""

import os
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing, Partition, StartAt
from bothends.demo.deployment import DemoDeployment
from bothends.demo.fault_injector import DemoFaultInjector, DemoPlannedFault, DemoPositionRewindFault
from bothends.demo.forgetful import DemoRelayCrashFault
from bothends.demo.lost_acks import DemoCrashBeforeAckFault
from bothends.demo.processes import DemoProcessGroup, children_of
from bothends.demo.report import DemoProgressDisplay
from bothends.errors import BothendsError
from bothends.message import RecordPosition
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

IDLE = "import signal; signal.pause()"
GROUP, TOPIC = "inventory.stock", "orders"


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.demo.fault_injector.PATIENCE_S", HANG_S)


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[DemoProcessGroup]:
    fleet = DemoProcessGroup(tmp_path)
    for name in ("relay-1", "relay-2", "work-inventory", "work-payments", "work-analytics"):
        process = fleet.add(name, [], os.environ, tmp_path)
        process.command = [sys.executable, "-c", IDLE]
        process.start()
    yield fleet
    fleet.stop()


@pytest.fixture
def torment(fresh_deployment: DemoDeployment, fleet: DemoProcessGroup) -> Callable[..., DemoFaultInjector]:
    def make(*faults: DemoPlannedFault) -> DemoFaultInjector:
        report = DemoProgressDisplay(as_json=True)
        return DemoFaultInjector(faults, fresh_deployment, fleet, None, os.environ, report, random.Random(1))

    return make


def handled(deployment: DemoDeployment, records: int) -> None:
    """So many records of one partition were published and acknowledged by inventory.stock."""
    broker = open_broker(deployment.broker_url)
    topic, group = deployment.topics[TOPIC], deployment.groups[GROUP]
    publisher = broker.publisher("test")
    publisher.send(1, [Outgoing(topic, b"one key", b"%d" % n, []) for n in range(records)])
    until(lambda: publisher.poll(0.1))
    publisher.close(HANG_S)
    owned: list[Partition] = []
    subscription = broker.subscribe(
        group, [topic], start=StartAt(), assigned=owned.extend, revoked=lambda partitions, lost: None
    )
    got: list[RecordPosition] = []

    def all_came() -> bool:
        got.extend(record.origin for record in subscription.poll(100, 0.05))
        return len(got) == records

    until(all_came)
    subscription.ack(got)
    subscription.close()
    broker.close()


def position(deployment: DemoDeployment) -> int:
    return max(lag.position for lag in deployment.broker.lag(deployment.groups[GROUP], [deployment.topics[TOPIC]]))


def test_nothing_is_done_before_its_time(torment: Callable[..., DemoFaultInjector], fleet: DemoProcessGroup) -> None:
    tormentor = torment(DemoPlannedFault(0.5, "kill", "relay-1"))
    tormentor.tick(0.49)
    assert (tormentor.kills, tormentor.idle) == (0, False)
    tormentor.tick(0.5)
    assert (tormentor.kills, tormentor.idle) == (1, True)
    process = fleet.processes["relay-1"].running
    assert process is not None
    assert process.wait(HANG_S) == -9


def test_several_may_be_due_at_once(torment: Callable[..., DemoFaultInjector]) -> None:
    tormentor = torment(
        *[DemoPlannedFault(0.1 * n, "kill", name) for n, name in enumerate(("relay-1", "relay-2", "work-payments"))]
    )
    tormentor.tick(0.9)
    assert tormentor.kills == 3


def test_a_kill_waits_until_there_is_something_to_kill(
    torment: Callable[..., DemoFaultInjector], fleet: DemoProcessGroup
) -> None:
    tormentor = torment(DemoPlannedFault(0.1, "kill", "relay-1"), DemoPlannedFault(0.2, "kill", "relay-1"))
    tormentor.tick(0.5)
    tormentor.tick(0.6)
    assert (tormentor.kills, tormentor.idle) == (1, False)
    fleet.tend()
    tormentor.tick(0.7)
    assert (tormentor.kills, tormentor.idle) == (2, True)


def test_a_position_is_moved_back_while_the_workers_are_down(
    torment: Callable[..., DemoFaultInjector], fleet: DemoProcessGroup, fresh_deployment: DemoDeployment
) -> None:
    handled(fresh_deployment, 40)
    assert position(fresh_deployment) == 40
    tormentor = torment(DemoPlannedFault(0.3, "rewind", GROUP, 15))
    workers = fleet.processes["work-inventory"]
    tormentor.tick(0.3)
    assert not workers.wanted

    def over() -> bool:
        tormentor.tick(0.3)
        return tormentor.idle

    until(over)
    assert position(fresh_deployment) == 25
    assert (tormentor.acks_lost, tormentor.not_done()) == (1, [])
    assert (workers.wanted, workers.started) == (True, 2)


def test_a_position_is_not_moved_below_the_logs_start(fresh_deployment: DemoDeployment, fleet: DemoProcessGroup) -> None:
    handled(fresh_deployment, 7)
    rewinding = DemoPositionRewindFault(fresh_deployment, GROUP, 500, fleet.processes["work-inventory"])
    until(rewinding.ended)
    assert (rewinding.forgotten, position(fresh_deployment)) == (7, 0)
    assert "7 -> 0" in rewinding.how


def test_nothing_handled_is_nothing_lost(torment: Callable[..., DemoFaultInjector]) -> None:
    tormentor = torment(DemoPlannedFault(0.3, "rewind", GROUP, 15))

    def over() -> bool:
        tormentor.tick(0.3)
        return tormentor.idle

    until(over)
    assert tormentor.acks_lost == 0
    assert tormentor.not_done() == [f"not applied: {GROUP} had no acknowledgements to lose"]


def test_one_outage_at_a_time_and_kills_meanwhile(
    torment: Callable[..., DemoFaultInjector], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("bothends.demo.fault_injector.HOLD_S", 0.01)
    tormentor = torment(
        DemoPlannedFault(0.1, "broker outage"),
        DemoPlannedFault(0.2, "database outage"),
        DemoPlannedFault(0.3, "kill", "relay-1"),
    )
    tormentor.tick(0.9)
    assert (tormentor.kills, tormentor.outages) == (1, 0)

    def over() -> bool:
        tormentor.tick(0.9)
        return tormentor.idle

    until(over)
    assert (tormentor.outages, tormentor.not_done()) == (2, [])


def test_a_server_that_cannot_be_cut_off_is_said_and_not_counted(fleet: DemoProcessGroup, tmp_path: Path) -> None:
    deployment = DemoDeployment("demo-x", tmp_path, "postgresql:///x?host=/run/postgresql", "kafka://a:1,b:2")
    tormentor = DemoFaultInjector(
        [DemoPlannedFault(0.1, "broker outage"), DemoPlannedFault(0.2, "database outage")],
        deployment,
        fleet,
        None,
        os.environ,
        DemoProgressDisplay(as_json=True),
        random.Random(1),
    )
    tormentor.tick(0.5)
    assert (tormentor.outages, tormentor.idle) == (0, True)
    assert [text.partition(":")[0] for text in tormentor.not_done()] == ["not applied"] * 2


def test_closing_ends_what_was_going_on(torment: Callable[..., DemoFaultInjector], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("bothends.demo.fault_injector.HOLD_S", 3600)
    tormentor = torment(DemoPlannedFault(0.1, "database outage"))
    tormentor.tick(0.5)
    holders = until(
        lambda: [pid for pid in children_of(os.getpid()) if b"lockholder" in Path(f"/proc/{pid}/cmdline").read_bytes()]
    )
    tormentor.close()
    assert not [pid for pid in holders if Path(f"/proc/{pid}").exists()]


@pytest.mark.parametrize("module", ["forgetful", "lost_acks"])
def test_a_process_that_loses_acknowledgements_has_its_time_and_its_share_of_the_processors(
    fresh_deployment, fleet, monkeypatch, module
):
    (fresh_deployment.folder / "logs").mkdir(exist_ok=True)
    slow, environ = fleet.processes["work-inventory"], fresh_deployment.environ({})
    with monkeypatch.context() as stopping:
        stopping.setattr(f"bothends.demo.{module}.PATIENCE_S", -1.0)
        stopping.setattr(slow, "has_stopped", lambda: False)
        fault = (
            DemoRelayCrashFault("orders", [slow], environ, fresh_deployment.folder)
            if module == "forgetful"
            else DemoCrashBeforeAckFault(fresh_deployment, GROUP, slow, environ)
        )
        assert not fault.ended()
    until(slow.has_stopped)
    with closing(fault):
        assert not fault.ended()
        assert os.getsid(fault._process.pid) == fault._process.pid


def test_the_wait_for_an_empty_group_begins_when_its_workers_have_stopped(fresh_deployment, fleet, monkeypatch):
    def refused(self):
        raise BothendsError("the group has a member")

    monkeypatch.setattr(DemoPositionRewindFault, "_rewind", refused)
    workers = fleet.processes["work-inventory"]
    with monkeypatch.context() as stopping:
        stopping.setattr("bothends.demo.fault_injector.PATIENCE_S", -1.0)
        rewinding = DemoPositionRewindFault(fresh_deployment, GROUP, 1, workers)
        until(workers.has_stopped)
    assert not rewinding.ended()
