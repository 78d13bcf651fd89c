"""Redis from Debian's package, and Valkey from conda-forge."""

import subprocess
from pathlib import Path

from serving.conda import Conda
from serving.machine import HOST, alive, ask, install_package, read_pid
from serving.service import Service


class Redis(Service):
    program = Path("/usr/bin/redis-server")

    def __init__(self, name: str = "redis", port: int = 26379, variable: str = "BOTHENDS_TEST_REDIS_URL") -> None:
        self.name, self.ports = name, (port,)
        self.urls = {variable: f"redis://{HOST}:{port}"}

    def install(self) -> None:
        if not self.program.exists():
            install_package("redis-server", f"use `docker compose up -d --wait redis`, or set {next(iter(self.urls))}")

    def configuration(self) -> str:
        return (
            f"bind {HOST}\nport {self.ports[0]}\ndir {self.home}\npidfile {self.home}/pid\nlogfile {self.home}/log\n"
            f'appendonly yes\nappendfsync everysec\nsave ""\nmaxmemory-policy noeviction\ndaemonize yes\n'
        )

    def start(self) -> None:
        (self.home / "redis.conf").write_text(self.configuration())
        subprocess.run([self.program, self.home / "redis.conf"], check=True, capture_output=True)

    def pid(self) -> int | None:
        pid = read_pid(self.home / "pid")
        return pid if alive(pid, f"{HOST}:{self.ports[0]}") else None

    def answers(self) -> bool:
        """Whether it has read its files: until then PING is answered with an error."""
        return ask(self.ports[0], b"PING\r\n", 5) == b"+PONG"


class Valkey(Redis):
    build = Conda.cached("valkey-server=9")
    program = build.folder / "bin" / "valkey-server"

    def install(self) -> None:
        self.build.install()

    def version(self) -> str:
        return f"Valkey {self.build.version()} from conda-forge"
