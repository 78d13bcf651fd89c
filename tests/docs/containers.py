"""Runs the containers of the deployment guides as ordinary processes, since the tests have neither Docker nor a cluster.

A container gets the files that the Dockerfile copies, the Dockerfile's variables and its own, and nothing else. Only addresses
are changed: each container has its own ports on 127.0.0.1, and the database ``shop`` on the host ``db`` is a test database.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
from psycopg.sql import SQL, Identifier

from tests.conftest import fresh_database
from tests.docs.pages import Block
from tests.ports import reserved_port
from tests.waiting import HANG_S, until

PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
_RECORDED = """
record() { printf '%s\\0' "$@" >> .commands; printf '\\n' >> .commands; }
docker() { record docker "$@"; }
kubectl() { record kubectl "$@"; }
pip() { record pip "$@"; }
"""


class Database:
    """A test database in place of ``shop``. Its owner has the same name, and is not a superuser."""

    def __init__(self, superuser_url: str) -> None:
        address = urlsplit(superuser_url)
        self.superuser_url = superuser_url
        self.host, self.port, self.name = str(address.hostname), str(address.port), address.path[1:]

    def query(self, sql: Any, *values: object) -> list[Any]:
        with psycopg.connect(self.superuser_url, autocommit=True) as connection:
            cursor = connection.execute(sql, values or None)
            return cursor.fetchall() if cursor.description else []

    def set_password(self, password: str) -> None:
        self.query(SQL("alter role {} password {}").format(Identifier(self.name), password))

    def url(self, written: str) -> str:
        """Returns the test database's URL for a URL of a guide, which must name the guide's database."""
        found = re.fullmatch(r"postgresql://shop:(\w+)@db(?::5432)?/shop", written)
        assert found, written
        return f"postgresql://{self.name}:{found[1]}@{self.host}:{self.port}/{self.name}"


@contextmanager
def owned_database(server_url: str, rights: str = "") -> Iterator[Database]:
    with psycopg.connect(server_url, autocommit=True) as server, ExitStack() as roles, fresh_database(server_url) as url:
        database = Database(url)
        server.execute(f"create role {database.name} login password 'PASSWORD' {rights}".encode())
        roles.callback(server.execute, f"drop role {database.name}".encode())
        server.execute(f"alter database {database.name} owner to {database.name}".encode())
        yield database


def write_files(page: Sequence[Block], directory: Path) -> None:
    for block in page:
        if block.file is not None:
            (directory / block.file).write_text(block.text, "utf-8")


def commands(page: Sequence[Block], directory: Path) -> list[list[str]]:
    """Runs the page's shell blocks, and returns their calls of ``docker``, ``kubectl`` and ``pip``, which are only recorded."""
    script = "".join(block.text for block in page if block.language == "sh")
    subprocess.run(["bash", "-euc", _RECORDED + script], cwd=directory, check=True, timeout=HANG_S)
    return [line.split("\0")[:-1] for line in (directory / ".commands").read_text("utf-8").splitlines()]


def run_release(page: Sequence[Block], directory: Path, failing: str) -> tuple[int, list[str]]:
    """Runs the page's release script in a plain ``sh``, where the call that starts with ``failing`` fails. Returns the
    script's exit status, and its calls of ``docker`` and ``kubectl``."""
    [script] = [block.text for block in page if block.text.startswith("# release.sh")]
    stand_ins = """
    record() { echo "$*"; case "$*" in "$FAILING"*) return 1;; esac; }
    docker() { record docker "$@"; }
    kubectl() { record kubectl "$@"; }
    """
    variables = {"PATH": PATH, "FAILING": failing}
    done = subprocess.run(
        ["sh", "-c", stand_ins + script],
        cwd=directory,
        env=variables,
        text=True,
        capture_output=True,
        timeout=HANG_S,
        check=False,
    )
    return done.returncode, done.stdout.splitlines()


def build(context: Path) -> tuple[Path, dict[str, str]]:
    """Returns a directory with the files that the Dockerfile copies, and the Dockerfile's variables. The installed bothends
    stands for the wheel."""
    variables: dict[str, str] = {}
    image = context / "image"
    image.mkdir()
    for instruction, *words in map(shlex.split, (context / "Dockerfile").read_text("utf-8").splitlines()):
        if instruction == "ENV":
            variables |= {name: value for name, _, value in (word.partition("=") for word in words)}
        for pattern in words[:-1] if instruction == "COPY" else ():
            files = [shutil.copy(file, image) for file in context.glob(pattern)]
            assert files or pattern == "bothends-*.whl", f"nothing matches {pattern}"
    return image, variables


class Container:
    """The ports, temporary directory and processes of one container. ``stack`` removes them."""

    def __init__(self, stack: ExitStack, directory: Path, variables: Mapping[str, str]) -> None:
        self.ports = {written: stack.enter_context(reserved_port()) for written in (9464, 8642)}
        self._stack, self._directory = stack, directory
        private = stack.enter_context(tempfile.TemporaryDirectory(prefix="be-"))  # pytest's paths are too long for sockets
        self._log = Path(private) / "log"
        self._variables = {"PATH": PATH, "XDG_RUNTIME_DIR": private}
        self._variables |= {name: value if "://" in value else self._local(value) for name, value in variables.items()}
        self.process: subprocess.Popen[bytes]

    def _local(self, text: str) -> str:
        text = re.sub(r"\b(9464|8642)\b", lambda found: str(self.ports[int(found[0])]), text)
        return text.replace("0.0.0.0", "127.0.0.1")

    def start(self, command: Sequence[str]) -> Container:
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [self._local(word) for word in command],
                cwd=self._directory,
                env=self._variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._stack.callback(self._kill)
        return self

    def _kill(self) -> None:
        if self.process.poll() is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def run(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """Runs a further command in the container, as ``exec`` and health checks do."""
        return subprocess.run(
            [self._local(word) for word in command],
            cwd=self._directory,
            env=self._variables,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=HANG_S,
            check=False,
        )

    def output_of(self, command: Sequence[str]) -> str:
        done = self.run(command)
        assert done.returncode == 0, done.stdout
        return done.stdout

    def get(self, port: int, path: str, headers: Mapping[str, str] | None = None) -> int | None:
        """Returns the HTTP status, or None if nothing listens on the port."""
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports[port]}{path}", headers=dict(headers or {}))
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=HANG_S) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            with error:
                return error.code
        except OSError:
            return None

    def wait_for(self, port: int, path: str, status: int = 200) -> None:
        until(lambda: self.process.poll() is not None or self.get(port, path) == status, said=self.log)
        assert self.process.poll() is None, self.log()

    def succeeds(self, within_s: float = HANG_S) -> None:
        assert self.process.wait(within_s) == 0, self.log()

    def log(self) -> str:
        return self._log.read_text("utf-8", "replace")
