"""The probes tell a dead connection from a server that is away."""

import socket
from collections.abc import Iterator
from contextlib import closing

import pytest

from bothends.runtime import probes as probing
from bothends.runtime.probes import LOOKS, HealthProbes
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.engine.ownership.network import Network
from tests.waiting import HANG_S


class Failover(Network):
    _broken = ()

    def silence_open_connections(self) -> None:
        """Lets them neither answer nor break. New connections work."""
        for link in self._links:
            link.is_swallowed = True

    def break_at_next_request(self) -> None:
        """Lets each open connection be closed when it is next used, as by a server that has taken over the address."""
        self._broken = list(self._links)

    def _passes_request(self, link, data: bytes) -> bool:
        if link in self._broken:
            link.client.shutdown(socket.SHUT_RDWR)
        return super()._passes_request(link, data)


@pytest.fixture
def probes(monkeypatch: pytest.MonkeyPatch) -> Iterator[HealthProbes]:
    monkeypatch.setattr(probing, "_PING_S", HANG_S)
    made = HealthProbes(60)
    with made._closing:
        yield made


@pytest.fixture
def network(pg_database: str, probes: HealthProbes) -> Iterator[Failover]:
    apply(open_store(pg_database))
    with closing(Failover(pg_database)) as made:
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("server", ["database", "broker"])
def test_a_broken_connection_does_not_blame_its_server(probes: HealthProbes, network: Failover, server: str) -> None:
    if server == "database":
        probes.database("shop", open_store(network.url))
    else:
        probes.broker("shop", network.url)
    probes.look()
    network.break_at_next_request()
    probes.look()
    assert probes.away() == []


def test_a_loop_is_stuck_if_new_connections_work(
    probes: HealthProbes, network: Failover, monkeypatch: pytest.MonkeyPatch
) -> None:
    probes.database("shop", open_store(network.url))
    probes.loops["relay shop"] = lambda: 1
    probes.look()
    network.silence_open_connections()
    with monkeypatch.context() as patch:
        patch.setattr(probing, "_PING_S", 0.01)
        for _ in range(LOOKS):
            probes.look()
    assert (probes.away(), probes.dead) == ([], ["relay shop is stuck"])
