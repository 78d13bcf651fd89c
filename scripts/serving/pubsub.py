"""Google's Pub/Sub emulator where the Cloud SDK has it, and otherwise pstest, the fake server of Google's Go client."""

import os
import shutil
import tempfile
from pathlib import Path
from types import MappingProxyType

from serving.conda import Conda
from serving.machine import CACHE, HOST, ask, run, say
from serving.service import Command

PORT = 28085
PSTEST = "v2.9.0"
_GO = Conda.cached("go-nocgo")
_MAIN = """package main

import (
	"os"

	"cloud.google.com/go/pubsub/v2/pstest"
)

func main() {
	pstest.NewServerWithAddress(os.Args[1])
	select {}
}
"""
_HTTP2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
"""What a client of HTTP/2 begins with. A server answers with its settings: a frame of type 4."""


def _emulator() -> Path | None:
    gcloud = shutil.which("gcloud")
    if not gcloud or not shutil.which("java"):
        return None
    return max(Path(gcloud).resolve().parents[1].glob("platform/pubsub-emulator/lib/*.jar"), default=None)


class PubSub(Command):
    name = "pubsub"
    ports = (PORT,)
    urls = MappingProxyType({"BOTHENDS_TEST_PUBSUB_URL": f"pubsub://{HOST}:{PORT}/bothends?emulator=true"})
    pstest = CACHE / "pstest" / PSTEST

    def install(self) -> None:
        if not _emulator() and not self.pstest.exists():
            self.build_pstest()

    def build_pstest(self) -> None:
        if not (go := shutil.which("go")):
            _GO.install()
            go = str(_GO.folder / "bin" / "go")
        say("pubsub: building pstest with Go")
        self.pstest.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.pstest.parent) as folder:
            Path(folder, "main.go").write_text(_MAIN)
            for words in ("mod init pstest", f"get cloud.google.com/go/pubsub/v2/pstest@{PSTEST}", "build -o pstest"):
                run([go, *words.split()], cwd=folder, env=os.environ | {"CGO_ENABLED": "0"})
            Path(folder, "pstest").rename(self.pstest)

    def command(self) -> list[str]:
        if jar := _emulator():
            return [
                "java",
                "-Xmx384m",
                "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1",
                self.mark,
                "-jar",
                str(jar),
                f"--host={HOST}",
                f"--port={PORT}",
            ]
        return [str(self.pstest), f"{HOST}:{PORT}", self.mark]

    def version(self) -> str:
        return jar.stem.removesuffix("-all") if (jar := _emulator()) else f"pstest {PSTEST}"

    def start(self) -> None:
        (self.home / "log").unlink(missing_ok=True)
        super().start()

    def answers(self) -> bool:
        return ask(PORT, _HTTP2, 4)[3:] == b"\4"
