"""How long events wait after a server has gone silent, and what a slow, lossy link disturbs. Needs root, as the hosts do."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from bench.figures import figure, goal, report
from tests.network.deployment import CUSTOMERS, PAUSE_S, Deployment, deployed
from tests.network.hosts import can_make_hosts
from tests.network.servers import BROKERS

ROUNDS = 3
SIDE_BY_SIDE = 3
"""Deployments that run at the same time. They mostly wait."""
ROUND_TRIP_MS, LOSS_PERCENT = 80, 2
SLOW_S, SLOW_S_QUICK = 180, 2
HUNG_S = 3
SETTLE_S, SETTLE_S_QUICK = 10, 0
"""Under load, for relays and workers to share out their work before anything is measured."""
_LEASES = """
    select 'lane ' || lane, relay from bothends.relay_lanes
    union all select concat_ws(' ', group_name, topic, number), epoch from bothends.group_positions
"""
_BROKEN_SESSIONS = "select sum(sessions_abandoned + sessions_fatal + sessions_killed)::int from pg_stat_database"

Fault = Callable[[], None]


def _failover(deployment: Deployment, *, hung: bool) -> Fault:
    deployment.add_standby()
    deployment.run("app")

    def fault() -> None:
        if hung:
            deployment.database.host.hang()
            time.sleep(HUNG_S)
        deployment.fail_over(same_address=hung)

    return fault


def _lost_route(deployment: Deployment, *, kind: str) -> Fault:
    broker = deployment.use_broker(kind)
    first, second = deployment.run("first"), deployment.run("second")
    deployment.see_effects_on(first, second)
    return partial(deployment.network.lose_route, first, broker)


def _new_address(deployment: Deployment, *, kind: str) -> Fault:
    broker = deployment.use_broker(kind)
    deployment.run("app")
    return partial(deployment.network.renumber, broker)


CASES: dict[str, Callable[[Deployment], Fault]] = {
    "failover": partial(_failover, hung=False),
    "failover_hung": partial(_failover, hung=True),
    **{f"route_{kind}": partial(_lost_route, kind=kind) for kind in BROKERS},
    **{f"address_{kind}": partial(_new_address, kind=kind) for kind in BROKERS},
}
"""Each function deploys the shop, and returns the fault."""


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    if not can_make_hosts():
        raise SystemExit("this bench makes network namespaces: run it as root, on Linux with iproute2")
    rounds = rounds or (1 if quick else ROUNDS)
    slow_s, settle_s = (SLOW_S_QUICK, SETTLE_S_QUICK) if quick else (SLOW_S, SETTLE_S)
    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        pauses = {name: [pool.submit(pause_after, case, settle_s) for _ in range(rounds)] for name, case in CASES.items()}
    figures = {f"{name}_s": figure([one.result() for one in runs], "s", 1) for name, runs in pauses.items()}
    figures |= on_a_slow_link(slow_s, settle_s)  # alone, since another deployment's start could make a lease expire

    def longest(prefix: str) -> dict[str, Any]:
        return figure([max(one["max"] for name, one in figures.items() if name.startswith(prefix))], "s", 1)

    return report(
        "Network: servers that go silent",
        f"""Each server and each `bothends run` has a host of its own, in network namespaces, with default settings. A router
        drops packets without a reset. The load is {1 / PAUSE_S:g} events a second. Right after the fault, one event is added
        for each of {CUSTOMERS} keys; counted is the time until these and all earlier events have had their effects. Failover:
        the primary vanishes, and its name moves to the promoted synchronous standby; or it hangs for {HUNG_S} s first, and its
        address moves. The time counts from the promotion, and PostgreSQL is the broker too. Route: of two hosts, the one that
        started first loses its route to the broker. Address: the broker's name moves to a new address, and the old one is
        silent. {SIDE_BY_SIDE} such deployments run at a time. Slow link: two hosts reach the database, which is the broker
        too, over a link that delays packets, and drops {LOSS_PERCENT} % of them in each direction, for {slow_s} s. A lease has
        moved if a lane has another relay, or a partition was taken again. A connection was cut if a kernel gave it up, or
        PostgreSQL counted its session as abandoned, fatal or killed. The bench fails if an event is lost, doubled or
        overtaken.""",
        """A real failover first takes time to detect the fault, promote the standby and update DNS. Each broker is a single
        node.""",
        setting={"rounds": rounds, "keys": CUSTOMERS, "slow_s": slow_s, "loss_percent": LOSS_PERCENT, "hung_s": HUNG_S},
        figures=figures,
        goals=[
            goal("longest pause after a failover", longest("failover"), "at most", 30),
            goal("longest pause after a lost route to the broker", longest("route"), "at most", 45),
            goal("leases that moved on a slow link", figures["slow_leases_moved"], "at most", 0),
            goal("connections that were cut on a slow link", figures["slow_connections_cut"], "at most", 0),
        ],
    )


def pause_after(case: Callable[[Deployment], Fault], settle_s: float) -> float:
    with deployed() as deployment:
        fault = case(deployment)
        _keep_up_load(deployment, settle_s)
        deployment.see_events_flow()
        fault()
        began = time.monotonic()
        deployment.see_events_flow()
        pause_s = time.monotonic() - began
        _audit(deployment)
        return pause_s


def on_a_slow_link(seconds: float, settle_s: float) -> dict[str, dict[str, Any]]:
    with deployed() as deployment:
        database = deployment.database
        deployment.see_effects_on(deployment.run("first"), deployment.run("second"))
        _keep_up_load(deployment, settle_s)
        leases, cut_before, moved = set(database.rows(_LEASES)), _connections_cut(deployment), 0

        def count_moves() -> None:
            nonlocal leases, moved
            before, leases = leases, set(database.rows(_LEASES))
            moved += len(leases - before)

        _slow_down(deployment)
        _keep_up_load(deployment, seconds, count_moves)
        _audit(deployment)
        round_trips = re.findall(r" rtt:([\d.]+)", database.host.run("ss", "-Hti", "state", "established"))
        [(longest_s,)] = database.rows(
            "select extract(epoch from max(e.at - o.at)) from orders o join effects e using (number)"
        )
        return {
            "slow_leases_moved": figure([moved], "leases"),
            "slow_connections_cut": figure([_connections_cut(deployment) - cut_before], "connections"),
            "slow_round_trip_ms": figure([float(one) for one in round_trips], "ms"),
            "slow_longest_s": figure([float(longest_s)], "s", 1),
        }


def _slow_down(deployment: Deployment) -> None:
    """Routes the database's packets through ``bench.slow_link``."""
    router, address = deployment.network.router, deployment.database.host.address
    router.ip("tuntap add dev slow mode tun", "link set dev slow up", "route add default dev slow table 100")
    deployment.start(router, "bench.slow_link", "slow", ROUND_TRIP_MS / 2, LOSS_PERCENT)
    deployment.until(lambda: "attached" in router.log())
    router.ip(
        "rule add priority 10 iif slow lookup main",
        f"rule add priority 20 from {address} lookup 100",
        f"rule add priority 20 to {address} lookup 100",
    )


def _connections_cut(deployment: Deployment) -> int:
    cut: int = deployment.database.rows(_BROKEN_SESSIONS)[0][0]
    for host in deployment.network.hosts:
        names, values, *_ = (line.split() for line in host.run("cat", "/proc/net/netstat").splitlines())
        cut += int(values[names.index("TCPAbortOnTimeout")])
    return cut


def _keep_up_load(deployment: Deployment, seconds: float, look: Callable[[], None] = lambda: None) -> None:
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        deployment.place()
        time.sleep(PAUSE_S)
        look()


def _audit(deployment: Deployment) -> None:
    if harm := deployment.harm():
        raise SystemExit(f"the effects differ from the events: {harm}\n{deployment.logs()}")
