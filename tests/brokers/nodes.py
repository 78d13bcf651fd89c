"""Nodes of RabbitMQ and Kafka that a test has for itself: in a folder of its own, killed and starved at will."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from pathlib import Path
from typing import Self

from tests.ports import reserved_port
from tests.waiting import until

sys.path.append(str(Path(__file__).parents[2] / "scripts"))

from serving.kafka import Kafka
from serving.machine import HOST, port_taken
from serving.rabbitmq import RabbitMQ
from serving.service import Service


class Node(Service):
    """A context manager. It holds its three ports from its creation until ``close``, also while it is down."""

    def _settle_in(self, folder: Path) -> list[int]:
        """Takes the folder, and returns the ports."""
        self.folder, self._held = folder, contextlib.ExitStack()
        ports = [self._held.enter_context(reserved_port()) for _ in range(3)]
        self._held.callback(self._end, ports)
        return ports

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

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
        until(lambda: not self.pid() and not any(map(port_taken, self.ports)))

    def close(self) -> None:
        """Ends all its processes, and gives the ports back."""
        self._held.close()

    def _end(self, ports: list[int]) -> None:
        if self.pid():
            self.kill()
        until(lambda: not any(map(port_taken, ports)), meanwhile=self.stop)  # `stop` also ends Erlang's daemon


class RabbitMQNode(Node, RabbitMQ):
    def __init__(self, folder: Path) -> None:
        super().__init__("node", self._settle_in(folder))


class KafkaNode(Node, Kafka):
    """``settings`` are more lines of ``server.properties``."""

    def __init__(self, folder: Path, settings: str = "") -> None:
        self.ports, self._settings = self._settle_in(folder), settings
        self.client_ports = self.ports[:1]
        self.urls = {"BOTHENDS_TEST_NODE_URL": f"kafka://{HOST}:{self.ports[0]}"}

    def configuration(self) -> str:
        text = super().configuration()
        for shared, own in zip(Kafka.ports, self.ports, strict=True):
            text = text.replace(f":{shared}", f":{own}")
        return text + self._settings
