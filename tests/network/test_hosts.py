"""What the other tests rely on: faults drop packets silently, and hosts leave nothing behind."""

import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.network.hosts import Network
from tests.waiting import until

pytestmark = [pytest.mark.namespaces, pytest.mark.slow]

# Nothing listens, so a packet that arrives is answered with a reset. Any ICMP message would raise another error.
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], 9), float(sys.argv[2]))"
KILLED = """
import sys
from tests.network.hosts import Network

with Network() as network:
    network.host("one").start("sleep", "infinity")
    print(network.folder, flush=True)
    sys.stdin.read()
"""


def test_faults_drop_packets_without_an_answer():
    with Network() as network:
        one, other = network.host("one"), network.host("other")

        def error(address, timeout_s):
            return one.attempt(sys.executable, "-c", CONNECT, address, timeout_s).stderr.splitlines()[-1].partition(":")[0]

        network.lose_route(one, other)
        assert error("other", 0.5) == "TimeoutError"
        network.restore_route(one, other)
        assert error("other", 60) == "ConnectionRefusedError"

        old_address = other.address
        network.renumber(other)
        assert error(old_address, 0.5) == "TimeoutError"
        assert error("other", 60) == "ConnectionRefusedError"

        network.vanish(other)
        assert error("other", 0.5) == "TimeoutError"


def test_hosts_change_nothing_outside_and_end_with_a_killed_test(tmp_path, monkeypatch):
    def outside():
        return psutil.net_if_addrs(), *(Path(path).read_text() for path in ("/etc/hosts", "/proc/sys/net/ipv4/ip_forward"))

    before = outside()
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with subprocess.Popen(
        [sys.executable, "-c", KILLED], cwd=Path(__file__).parents[2], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as test:
        assert test.stdout.readline()
        processes = psutil.Process(test.pid).children
        until(lambda: "sleep" in [process.name() for process in processes(recursive=True)])
        started = processes(recursive=True)
        assert outside() == before
        test.send_signal(signal.SIGKILL)
    until(lambda: not [process for process in started if process.is_running()])
