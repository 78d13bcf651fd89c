from collections import Counter

import pytest

from bothends.demo.fault_injector import KINDS, Kind, plan_faults

PROCESSES = ["relay-1", "relay-2", "work-inventory", "work-payments", "work-analytics"]
CONSUMERS = ["inventory.stock", "payments.charge", "analytics.revenue"]


def acts(kind: Kind, invoices: int = 16_459, seed: int = 1) -> Counter[str]:
    return Counter(fault.action for fault in plan_faults(kind, seed, invoices, PROCESSES, CONSUMERS))


def test_nine_months_with_everything() -> None:
    assert acts("all") == {"kill": 41, "rewind": 3, "forget": 2, "broker outage": 1, "database outage": 1}


@pytest.mark.parametrize(
    ("kind", "found"),
    [
        ("none", set()),
        ("loss", set()),
        ("crash", {"kill"}),
        ("acks", {"rewind", "forget"}),
        ("outage", {"broker outage", "database outage"}),
    ],
)
def test_each_kind_is_only_itself(kind: Kind, found: set[str]) -> None:
    assert set(acts(kind)) == found


@pytest.mark.parametrize(("invoices", "kills"), [(1, 5), (2_000, 5), (2_400, 6), (16_459, 41)])
def test_kills_grow_with_the_orders(invoices: int, kills: int) -> None:
    assert acts("crash", invoices)["kill"] == kills


@pytest.mark.parametrize("seed", range(20))
def test_moments_lie_within_the_run_in_order(seed: int) -> None:
    faults = plan_faults("all", seed, 16_459, PROCESSES, CONSUMERS)
    moments = [fault.at for fault in faults]
    assert moments == sorted(moments)
    assert moments[0] == 0.0  # a relay forgets while orders are being placed
    assert 0 < moments[1]
    assert moments[-1] < 0.95
    assert all(1 <= fault.size <= 500 for fault in faults if fault.action == "rewind")
    assert {fault.target for fault in faults if fault.action == "rewind"} == set(CONSUMERS)


@pytest.mark.parametrize("seed", range(20))
def test_a_short_run_kills_every_process_once(seed: int) -> None:
    assert Counter(fault.target for fault in plan_faults("crash", seed, 10, PROCESSES, CONSUMERS)) == Counter(PROCESSES)


def test_the_seed_decides() -> None:
    assert plan_faults("all", 1, 16_459, PROCESSES, CONSUMERS) == plan_faults("all", 1, 16_459, PROCESSES, CONSUMERS)
    assert plan_faults("all", 1, 16_459, PROCESSES, CONSUMERS) != plan_faults("all", 2, 16_459, PROCESSES, CONSUMERS)
    assert KINDS == ("none", "crash", "acks", "outage", "all", "loss")
