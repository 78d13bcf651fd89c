"""Nodes of RabbitMQ and Kafka that a test has for itself: in a folder of its own, killed and starved at will."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import socket
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "scripts"))

from serving.kafka import Kafka
from serving.machine import HOST, port_taken, wait_until
from serving.rabbitmq import RabbitMQ
from serving.service import Service

_TRIES_MAX = 100


def free_ports(count: int) -> int:
    """The first of ``count`` ports in a row that nobody has, below those that the system gives to clients. Each process of
    pytest-xdist has its own range, since the ports stay free until a server has started."""
    lowest = 27_000 + int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % 10 * 500
    for _ in range(_TRIES_MAX):
        first = random.randrange(lowest, lowest + 500 - count)
        with contextlib.ExitStack() as held:
            try:
                for port in range(first, first + count):
                    held.enter_context(socket.create_server((HOST, port)))
            except OSError:
                continue
            return first
    raise RuntimeError("no free ports")


class Node(Service):
    folder: Path

    @property
    def home(self) -> Path:
        return self.folder

    @property
    def url(self) -> str:
        [url] = self.urls.values()
        return url

    def kill(self) -> None:
        """SIGKILL: nothing is flushed, nobody is told."""
        pid = self.pid()
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        assert wait_until(lambda: not self.pid() and not any(map(port_taken, self.ports)), 30)


class RabbitMQNode(Node, RabbitMQ):
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        super().__init__("node", free_ports(3), "BOTHENDS_TEST_NODE_URL")


class KafkaNode(Node, Kafka):
    """``settings`` are more lines of ``server.properties``."""

    def __init__(self, folder: Path, settings: str = "") -> None:
        self.folder, self._settings, first = folder, settings, free_ports(3)
        self.ports, self.client_ports = range(first, first + 3), (first,)
        self.urls = {"BOTHENDS_TEST_NODE_URL": f"kafka://{HOST}:{first}"}

    def configuration(self) -> str:
        text = super().configuration()
        for shared, own in zip(Kafka.ports, self.ports, strict=True):
            text = text.replace(f":{shared}", f":{own}")
        return text + self._settings
