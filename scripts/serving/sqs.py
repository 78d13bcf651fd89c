"""ministack from PyPI, in an environment of its own: an emulator of Amazon SNS and SQS that keeps everything in memory."""

import os
import shutil
import subprocess
import sys
from types import MappingProxyType

from serving.machine import CACHE, HOST, alive, ask, read_pid, run, say
from serving.service import Service

VERSION = "1.5.33"
PORT = 29600
OPTIONS = "region=us-east-1&account=000000000000&tls=false"


class Sqs(Service):
    name = "sqs"
    ports = (PORT,)
    urls = MappingProxyType({"BOTHENDS_TEST_SQS_URL": f"sqs://test:test@{HOST}:{PORT}?{OPTIONS}"})
    folder = CACHE / "ministack" / VERSION

    def install(self) -> None:
        if (self.folder / "complete").exists():
            return
        say("sqs: installing ministack")
        shutil.rmtree(self.folder, ignore_errors=True)
        run([sys.executable, "-m", "venv", self.folder])
        run([self.folder / "bin" / "python", "-m", "pip", "install", "--quiet", f"ministack=={VERSION}"])
        (self.folder / "complete").touch()

    def settings(self) -> dict[str, str]:
        """Without these it listens on all addresses, opens ports for SFTP and MQTT, and removes Docker containers."""
        return {
            "BIND_HOST": HOST,
            "GATEWAY_PORT": str(PORT),
            "SERVICES": "sqs,sns",
            "SFTP_ENABLED": "0",
            "IOT_MTLS_ENABLED": "0",
            "DOCKER_HOST": f"unix://{self.home}/no-docker",
            "AWS_EC2_METADATA_DISABLED": "true",
            "LOG_LEVEL": "WARNING",
            "HOME": str(self.home),
            "TMPDIR": str(self.home),
        }

    def configuration(self) -> str:
        return f"{self.folder}\n{self.settings()}"

    def start(self) -> None:
        with (self.home / "log").open("ab") as log:
            process = subprocess.Popen(
                [self.folder / "bin" / "ministack"],
                env={"PATH": os.defpath} | self.settings(),
                cwd=self.home,
                start_new_session=True,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        (self.home / "pid").write_text(f"{process.pid}\n")

    def pid(self) -> int | None:
        pid = read_pid(self.home / "pid")
        return pid if alive(pid, str(self.folder)) else None

    def answers(self) -> bool:
        return ask(PORT, f"GET /_ministack/health HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode(), 12) == b"HTTP/1.1 200"
