"""Hosts in Linux namespaces, joined by a router that can drop their packets without a reset or an ICMP message.

The namespaces have no names and no link to the machine's own network. Each host's first process waits for the end of its input.
When it ends, the kernel kills the host's other processes and removes its interfaces, even if the test was killed.
"""

import contextlib
import functools
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Self

import psutil

from tests.waiting import HANG_S

SUBNET = "192.0.2.0/24"
"""Reserved for documentation. A host has no route to any other address."""
_ROUTER = "192.0.2.254"
_NAMESPACES = ("--net", "--uts", "--mount", "--pid")
# The shell outlives `cat`, so that it reaps the host's orphans.
_FIRST_PROCESS = 'hostname "$0" && mount --bind "$1" /etc/hosts && ip link set lo up && echo ready && cat; exit'
_ROUTING = "cd /proc/sys/net/ipv4 && echo 1 > ip_forward && echo 0 | tee conf/all/rp_filter conf/default/rp_filter"


class NoNamespaces(Exception):
    """This machine, or this user, cannot make hosts."""


class Host:
    """A machine with its own network, name and processes. It shares the file system, and works in the network's folder."""

    address: str

    def __init__(self, name: str, folder: Path) -> None:
        self.name, self._folder = name, folder
        self._started: list[subprocess.Popen[bytes]] = []
        self._unshare = subprocess.Popen(
            ["unshare", *_NAMESPACES, "--fork", "--mount-proc", "sh", "-c", _FIRST_PROCESS, name, folder / "hosts"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        if (answer := self._unshare.stdout.readline()) != "ready\n":
            self._unshare.communicate()
            raise NoNamespaces(answer)
        [self.first_process] = psutil.Process(self._unshare.pid).children()

    def _command(self, words: tuple[object, ...]) -> list[str]:
        enter = ["nsenter", f"--target={self.first_process.pid}", *_NAMESPACES, "env", f"--chdir={self._folder}"]
        return [*enter, *map(str, words)]

    def attempt(self, *words: object, env: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
        """Runs a program to its end."""
        return subprocess.run(
            self._command(words), env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=2 * HANG_S
        )

    def run(self, *words: object, env: Mapping[str, str] | None = None) -> str:
        """Runs a program that must succeed, and returns its output."""
        done = self.attempt(*words, env=env)
        assert done.returncode == 0, f"{words} failed on {self.name}:\n{done.stdout}{done.stderr}"
        return done.stdout

    def ip(self, *commands: str) -> None:
        """Runs commands of ``ip``. They name other hosts by their process ids on the machine."""
        enter = ["nsenter", f"--target={self.first_process.pid}", "--net"]
        subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)

    def start(self, *words: object, env: Mapping[str, str] | None = None) -> None:
        """Starts a program, which writes to this host's log."""
        with (self._folder / f"{self.name}.log").open("ab") as log:
            self._started.append(
                subprocess.Popen(
                    self._command(words), env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
                )
            )

    def log(self) -> str:
        path = self._folder / f"{self.name}.log"
        return path.read_text(errors="replace") if path.exists() else ""

    def _programs(self) -> list[psutil.Process]:
        """Returns the started programs and their descendants, parents first."""
        running = [psutil.Process(nsenter.pid) for nsenter in self._started if nsenter.poll() is None]
        return [process for nsenter in running for process in nsenter.children(recursive=True)]

    def hang(self) -> None:
        """Freezes the programs. The kernel still acknowledges what is sent to them."""
        for process in self._programs():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGSTOP)

    def kill_programs(self) -> None:
        for process in self._programs():
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        while self._started:
            nsenter = self._started.pop()
            nsenter.send_signal(signal.SIGCONT)  # it stops when its program does
            nsenter.wait(HANG_S)

    def close(self) -> None:
        try:
            self.kill_programs()
        finally:
            self._unshare.communicate(timeout=HANG_S)


class Network:
    """A context manager with a router, its hosts, and their working folder. Hosts find each other by name."""

    def __init__(self) -> None:
        self.hosts: list[Host] = []
        self._addresses = (f"192.0.2.{number}" for number in range(1, 100))
        self._names: dict[str, str] = {}

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as made:
            self.folder = Path(made.enter_context(tempfile.TemporaryDirectory(prefix="bothends-network-")))
            self.folder.chmod(0o755)  # PostgreSQL runs as another user
            (self.folder / "hosts").touch()
            self.point("localhost", "127.0.0.1")
            self.router = made.enter_context(contextlib.closing(Host("router", self.folder)))
            self.router.run("sh", "-c", _ROUTING)
            self._made = made.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._made.close()

    def host(self, name: str) -> Host:
        """Adds a host. Its port on the router has the same name."""
        host = self._made.enter_context(contextlib.closing(Host(name, self.folder)))
        self.hosts.append(host)
        self.router.ip(
            f"link add name {name} type veth peer name eth0 netns {host.first_process.pid}",
            f"address add {_ROUTER} dev {name}",
            f"link set dev {name} up",
        )
        host.ip("link set dev eth0 up")
        self.give_address(host, next(self._addresses))
        return host

    def point(self, name: str, address: str) -> None:
        """Lets a name resolve to this address on all hosts."""
        self._names[name] = address
        with (self.folder / "hosts").open("r+") as file:  # it is mounted, and a reader must never find it empty
            file.write("".join(f"{address:15} {name}\n" for name, address in self._names.items()))

    def give_address(self, host: Host, address: str) -> None:
        """Makes this the address of the host and of its name, even if another host has it."""
        host.address = address
        host.ip(f"address add {address} dev eth0", f"route replace {SUBNET} via {_ROUTER} dev eth0 onlink src {address}")
        self.router.ip(f"route replace {address} dev {host.name}")
        self.point(host.name, address)

    def lose_route(self, one: Host, other: Host) -> None:
        """Drops all packets between two hosts."""
        self._rules("add", one, other)

    def restore_route(self, one: Host, other: Host) -> None:
        self._rules("delete", one, other)

    def _rules(self, verb: str, one: Host, other: Host) -> None:
        self.router.ip(*(f"rule {verb} from {a.address} to {b.address} blackhole" for a, b in ((one, other), (other, one))))

    def vanish(self, host: Host) -> None:
        """Drops all packets from and to a host. Its programs go on."""
        self.router.ip(f"rule add iif {host.name} from {host.address} blackhole", f"route replace blackhole {host.address}")

    def renumber(self, host: Host) -> None:
        """Moves a host to a new address. Its open connections stay silent for ever, while new ones work."""
        self.vanish(host)
        self.give_address(host, next(self._addresses))


@functools.cache
def can_make_hosts() -> bool:
    """Hosts need Linux, iproute2, util-linux, and the rights of root outside an unprivileged container."""
    if not all(map(shutil.which, ("ip", "unshare", "nsenter"))):
        return False
    try:
        with Network() as network:
            network.vanish(network.host("probe"))
    except NoNamespaces, subprocess.CalledProcessError:
        return False
    return True
