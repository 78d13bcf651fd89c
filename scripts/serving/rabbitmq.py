"""RabbitMQ from Debian's package: one node, and others that a test starts for itself and kills."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from serving.machine import HOST, alive, ask, install_package, read_pid
from serving.service import Service


class RabbitMQ(Service):
    """``ports`` are for clients, for Erlang's name daemon (epmd) and for the node's commands."""

    def __init__(self, name: str = "rabbitmq", ports: Sequence[int] = (25672, 25673, 25674)) -> None:
        port, self._epmd_port, commands = ports
        self.name, self.ports = name, (port, commands)
        self.urls = {"BOTHENDS_TEST_AMQP_URL": f"amqp://guest:guest@{HOST}:{port}"}
        self.programs = Path("/usr/lib/rabbitmq/bin")

    def install(self) -> None:
        if not (self.programs / "rabbitmq-server").exists():
            install_package("rabbitmq-server", f"use `docker compose up -d --wait rabbitmq`, or set {next(iter(self.urls))}")

    def configuration(self) -> str:
        return f"listeners.tcp.1 = {HOST}:{self.ports[0]}\ndisk_free_limit.absolute = 50MB\n"

    def environment(self) -> dict[str, str]:
        """What the node and its commands are told. ``detached`` makes the start script become the server."""
        home = self.home
        return {name: value for name, value in os.environ.items() if not name.startswith("RABBITMQ_")} | {
            "HOME": str(home), "LC_ALL": "C.UTF-8", "detached": "true", "ERL_CRASH_DUMP_BYTES": "0",
            "ERL_EPMD_PORT": str(self._epmd_port), "ERL_EPMD_ADDRESS": HOST, "RABBITMQ_DIST_PORT": str(self.ports[1]),
            "RABBITMQ_CTL_DIST_PORT_MIN": "0", "RABBITMQ_CTL_DIST_PORT_MAX": "0",
            "RABBITMQ_NODENAME": f"{self.name}@localhost", "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_MNESIA_BASE": str(home / "data"), "RABBITMQ_LOG_BASE": str(home / "logs"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"), "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none -kernel inet_dist_use_interface {127,0,0,1}",
        }  # fmt: skip

    def start(self) -> None:
        (self.home / "rabbitmq.conf").write_text(self.configuration())
        (self.home / "plugins").write_text("[].\n")
        with (self.home / "log").open("ab") as log:
            process = subprocess.Popen(
                [self.programs / "rabbitmq-server", "-bothends_service", self.home], cwd=self.home, env=self.environment(),
                start_new_session=True, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )  # fmt: skip
        (self.home / "pid").write_text(f"{process.pid}\n")
        process.returncode = 0  # it outlives this script; don't warn about it

    def control(self, *arguments: str) -> str:
        """Runs ``rabbitmqctl`` on this node and returns its output."""
        done = subprocess.run(
            [self.programs / "rabbitmqctl", "--quiet", *arguments], env=self.environment(), capture_output=True, text=True,
            check=True,
        )  # fmt: skip
        return done.stdout

    def pid(self) -> int | None:
        pid = read_pid(self.home / "pid")
        return pid if alive(pid, str(self.home)) else None

    def stop(self) -> None:
        super().stop()
        subprocess.run(["epmd", "-kill"], env=self.environment(), capture_output=True, check=False)

    def answers(self) -> bool:
        """Whether it answers the protocol's header with a method, which a node does when all queues are there."""
        return ask(self.ports[0], b"AMQP\x00\x00\x09\x01", 1) == b"\x01"
