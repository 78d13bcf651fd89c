"""Starts the stand-in for Azure Service Bus. Microsoft's emulator exists only as a container."""

import hashlib
import subprocess
import sys
from pathlib import Path
from types import MappingProxyType

from serving.machine import HOST, alive, ask, read_pid
from serving.service import Service

PORT = 25690
_HERE = Path(__file__).resolve().parent


class ServiceBus(Service):
    name = "servicebus"
    ports = (PORT,)
    urls = MappingProxyType({"BOTHENDS_TEST_SERVICEBUS_URL": f"servicebus://test:dummy@{HOST}:{PORT}?tls=false"})

    def install(self) -> None:
        """It needs only Python."""

    def configuration(self) -> str:
        return hashlib.sha256(b"".join(path.read_bytes() for path in sorted(_HERE.glob("servicebus*.py")))).hexdigest()

    def start(self) -> None:
        with (self.home / "log").open("ab") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "serving.servicebus_stand_in", str(PORT), str(self.home)],
                cwd=_HERE.parent,
                start_new_session=True,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        (self.home / "pid").write_text(f"{process.pid}\n")

    def pid(self) -> int | None:
        pid = read_pid(self.home / "pid")
        return pid if alive(pid, str(self.home)) else None

    def answers(self) -> bool:
        return ask(PORT, f"GET /$stand-in HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode(), 12) == b"HTTP/1.1 200"
