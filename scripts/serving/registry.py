"""Apicurio Registry from its Maven artifact: a schema registry with Confluent's API that keeps its schemas in memory."""

import os
import shutil
from types import MappingProxyType

from serving.machine import CACHE, HOST, MAVEN, Unavailable, ask, run, say
from serving.service import Command

VERSION = "2.6.13.Final"
PORT = 28081
API = "/apis/ccompat/v7"


class Registry(Command):
    name = "registry"
    ports = (PORT,)
    urls = MappingProxyType({"BOTHENDS_TEST_REGISTRY_URL": f"http://{HOST}:{PORT}{API}"})
    folder = CACHE / "registry" / VERSION

    def install(self) -> None:
        if not (shutil.which("java") and shutil.which("mvn")):
            raise Unavailable(
                f"Java 25 and Maven 3.10 are needed: use `docker compose up -d --wait registry`, or set {next(iter(self.urls))}"
            )
        if self.folder.exists():
            return
        say("registry: fetching Apicurio Registry with Maven")
        partial = self.folder.with_name(f"partial.{os.getpid()}")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir(parents=True)
        try:
            with MAVEN:
                run(
                    [
                        "mvn",
                        "-q",
                        "-B",
                        "org.apache.maven.plugins:maven-dependency-plugin:copy",
                        f"-DoutputDirectory={partial}",
                        f"-Dartifact=io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all",
                    ],
                    cwd=partial,
                )
            (archive,) = partial.glob("*.tar.gz")
            run(["tar", "xzf", archive], cwd=partial)
            archive.unlink()
            partial.rename(self.folder)
        finally:
            shutil.rmtree(partial, ignore_errors=True)

    def command(self) -> list[str]:
        return [
            "java",
            "-Xmx384m",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            self.mark,
            f"-Dquarkus.http.host={HOST}",
            f"-Dquarkus.http.port={PORT}",
            "-jar",
            str(self.folder / f"apicurio-registry-app-{VERSION}-runner.jar"),
        ]

    def answers(self) -> bool:
        return ask(PORT, f"GET {API}/config HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode(), 12) == b"HTTP/1.1 200"
