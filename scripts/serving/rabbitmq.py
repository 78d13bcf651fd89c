"""RabbitMQ 4 from conda-forge, or Debian's package: one node, and others that a test starts for itself and kills."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

from serving.conda import Conda
from serving.machine import HOST, Unavailable, alive, ask, install_package, read_pid, say
from serving.service import Service

RABBITMQ_4 = Conda.cached("rabbitmq-server=4.2")
RABBITMQ_313 = Conda.cached("rabbitmq-server=3.13")
DEBIAN = Path("/usr/lib/rabbitmq")


class RabbitMQ(Service):
    """``ports`` are for clients, for Erlang's name daemon (epmd) and for the node's commands.

    ``preferred`` runs where it can be installed, and Debian's package otherwise.
    """

    def __init__(
        self,
        name: str = "rabbitmq",
        ports: Sequence[int] = (25672, 25673, 25674),
        variable: str = "BOTHENDS_TEST_AMQP_URL",
        preferred: Conda | None = RABBITMQ_4,
    ) -> None:
        port, self._epmd_port, commands = ports
        self.name, self.ports, self._preferred = name, (port, commands), preferred
        self.urls = {variable: f"amqp://guest:guest@{HOST}:{port}"}

    @property
    def _conda(self) -> Conda | None:
        return self._preferred if self._preferred and self._preferred.installed() else None

    @property
    def programs(self) -> Path:
        return self._conda.folder / "lib" / "rabbitmq" / "sbin" if self._conda else DEBIAN / "bin"

    @property
    def data(self) -> Path:
        """A folder for each version: RabbitMQ cannot skip versions, nor go back."""
        return self.home / f"data-{self._number()}"

    def _number(self) -> str:
        if self._conda:
            return self._conda.version()
        return (self.programs / "rabbitmq-server").resolve().parents[1].name.rpartition("-")[2]

    def version(self) -> str:
        return f"RabbitMQ {self._number()} from {'conda-forge' if self._conda else 'Debian'}"

    def up(self) -> None:
        """Chooses the build first, so that a node of the other one is replaced."""
        try:
            if self._preferred:
                self._preferred.install()
        except Unavailable as error:
            say(f"{self.name}: taking Debian's package: {error}")
        super().up()

    def install(self) -> None:
        if not (self.programs / "rabbitmq-server").exists():
            install_package("rabbitmq-server", f"use `docker compose up -d --wait rabbitmq`, or set {next(iter(self.urls))}")

    def configuration(self) -> str:
        return f"# {self.version()}\nlisteners.tcp.1 = {HOST}:{self.ports[0]}\ndisk_free_limit.absolute = 50MB\n"

    def environment(self) -> dict[str, str]:
        """What the node and its commands are told. ``detached`` makes the start script become the server."""
        home, erlang = self.home, [str(self._conda.folder / "bin")] if self._conda else []
        return {name: value for name, value in os.environ.items() if not name.startswith("RABBITMQ_")} | {
            "PATH": os.pathsep.join([*erlang, *os.get_exec_path()]),
            "HOME": str(home),
            "LC_ALL": "C.UTF-8",
            "detached": "true",
            "ERL_CRASH_DUMP_BYTES": "0",
            "ERL_EPMD_PORT": str(self._epmd_port),
            "ERL_EPMD_ADDRESS": HOST,
            "RABBITMQ_DIST_PORT": str(self.ports[1]),
            "RABBITMQ_CTL_DIST_PORT_MIN": "0",
            "RABBITMQ_CTL_DIST_PORT_MAX": "0",
            "RABBITMQ_NODENAME": f"{self.name}@localhost",
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_MNESIA_BASE": str(self.data),
            "RABBITMQ_LOG_BASE": str(home / "logs"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "plugins"),
            "RABBITMQ_CONF_ENV_FILE": "/dev/null",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none -kernel inet_dist_use_interface {127,0,0,1}",
        }

    def start(self) -> None:
        (self.home / "rabbitmq.conf").write_text(self.configuration())
        (self.home / "plugins").write_text("[].\n")
        with (self.home / "log").open("ab") as log:
            process = subprocess.Popen(
                [self.programs / "rabbitmq-server", "-bothends_service", self.home],
                cwd=self.home,
                env=self.environment(),
                start_new_session=True,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        (self.home / "pid").write_text(f"{process.pid}\n")
        process.returncode = 0  # it outlives this script; don't warn about it

    def control(self, *arguments: str) -> str:
        """Runs ``rabbitmqctl`` on this node and returns its output."""
        done = subprocess.run(
            [self.programs / "rabbitmqctl", "--quiet", *arguments],
            env=self.environment(),
            capture_output=True,
            text=True,
            check=True,
        )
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


class RabbitMQ313(RabbitMQ):
    """RabbitMQ 3.13 from conda-forge, which can be configured to ignore a channel's global prefetch limit."""

    def __init__(self, name: str, ports: Sequence[int], variable: str, *, global_qos: bool) -> None:
        super().__init__(name, ports, variable, RABBITMQ_313)
        self._global_qos = global_qos

    def up(self) -> None:
        RABBITMQ_313.install()
        super().up()

    def configuration(self) -> str:
        return super().configuration() + ("" if self._global_qos else "deprecated_features.permit.global_qos = false\n")
