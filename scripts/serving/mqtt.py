"""Mosquitto from Debian's package."""

import getpass
import subprocess
from pathlib import Path

from serving.machine import HOST, alive, ask, install_package, read_pid
from serving.service import Service

_CONNECT = b"\x10\x0d\x00\x04MQTT\x05\x02\x00\x05\x00\x00\x00"
"""MQTT 5, a clean start, no client id."""


class Mosquitto(Service):
    program = Path("/usr/sbin/mosquitto")

    def __init__(self) -> None:
        self.name, self.ports = "mqtt", (21883,)
        self.urls = {"BOTHENDS_TEST_MQTT_URL": f"mqtt://{HOST}:{self.ports[0]}"}

    def install(self) -> None:
        if not self.program.exists():
            install_package("mosquitto", f"install it by hand, or set {next(iter(self.urls))}")

    def configuration(self) -> str:
        return (
            f"listener {self.ports[0]} {HOST}\nallow_anonymous true\nuser {getpass.getuser()}\npid_file {self.home}/pid\n"
            f"log_dest file {self.home}/log\nconnection_messages false\npersistence true\n"
            f"persistence_location {self.home}/\nmax_queued_messages 0\nmax_inflight_messages 0\nset_tcp_nodelay true\n"
        )

    def start(self) -> None:
        (self.home / "mosquitto.conf").write_text(self.configuration())
        subprocess.run([self.program, "-d", "-c", self.home / "mosquitto.conf"], check=True, capture_output=True)

    def pid(self) -> int | None:
        pid = read_pid(self.home / "pid")
        return pid if alive(pid, str(self.home / "mosquitto.conf")) else None

    def answers(self) -> bool:
        return ask(self.ports[0], _CONNECT, 4)[::3] == b"\x20\x00"  # CONNACK, Success
