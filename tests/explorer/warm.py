"""Runs Python commands in processes that are forked from one with the libraries imported, which is most of a check's cost.

The explorer goes by which libraries are imported. So a command gets only those that it would import anyway.
"""

import ast
import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.waiting import HANG_S

TIMEOUT_S = int(3 * HANG_S)
OF_A_CHECK = ("bothends.cli.commands", "bothends.explorer.check_targets", "psycopg")
LIBRARIES = {
    "bothends": ["bothends"],
    "bothends.explorer": ["bothends.explorer.exploration"],
    "bothends.testing": ["bothends.testing"],
    "psycopg": ["psycopg"],
    "requests": ["requests"],
    "celery": ["celery.app.base", "celery.app.task"],
    "httpx": ["httpx"],
    "sqlalchemy": ["sqlalchemy"],
    "sqlalchemy.orm": ["sqlalchemy.orm"],
    "sqlalchemy.ext.asyncio": ["sqlalchemy.ext.asyncio"],
    "django.db": ["django.db.models"],
    "django.http": ["django.http"],
    "fastapi": ["fastapi"],
    "faststream.rabbit": ["faststream.rabbit"],
    "faststream.redis": ["faststream.redis"],
}
"""What is imported beforehand for a program that imports the key. The most common come first, so that they are shared."""


def imports_of(folder, name, found):
    """Adds the module ``name``, its packages, and what it imports at its top if it is a file in ``folder``."""
    if name not in found:
        found.add(name)
        imports_of(folder, name.rpartition(".")[0] or name, found)
        path = folder / f"{name.replace('.', '/')}.py"
        for node in ast.parse(path.read_text()).body if path.is_file() else ():
            if isinstance(node, ast.Import):
                for alias in node.names:
                    imports_of(folder, alias.name, found)
            elif isinstance(node, ast.ImportFrom) and not node.level:
                imports_of(folder, node.module, found)
    return found


def cold(arguments, folder, environment):
    """Runs ``python ARGUMENTS`` in a new interpreter."""
    command = [sys.executable, "-B", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)


class Warm:
    def __init__(self, server, outputs):
        self._server, self._outputs = server, outputs

    def run(self, arguments, folder, environment, programs):
        """Is like ``cold``. ``programs`` are modules that the command is sure to import. A timeout ends it by SIGALRM."""
        imported = {name for program in programs for name in imports_of(folder, program, set())}
        modules = [module for name, modules in LIBRARIES.items() if name in imported for module in modules]
        is_check = tuple(arguments[:3]) == ("-m", "bothends", "check")
        command = {
            "modules": list(dict.fromkeys([*(OF_A_CHECK if is_check else ()), *modules])),
            "arguments": arguments,
            "folder": str(folder),
            "environment": environment,
            "outputs": [str(path) for path in self._outputs],
            "timeout_s": TIMEOUT_S,
        }
        try:
            print(json.dumps(command), file=self._server.stdin, flush=True)
            status = int(self._server.stdout.readline())
        except BaseException:  # else the next command would get this one's answer
            os.killpg(self._server.pid, signal.SIGKILL)
            raise
        return subprocess.CompletedProcess(arguments, status, *(path.read_text() for path in self._outputs))


@contextmanager
def warmed():
    source = Path(__file__).with_name("warm_server.py").read_text()  # the explorer would take a file for the user's code
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("BOTHENDS", "DJANGO", "PYTEST"))}
    with (
        TemporaryDirectory() as folder,
        subprocess.Popen(
            [sys.executable, "-B", "-P", "-c", source],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        ) as server,
    ):
        yield Warm(server, [Path(folder, "stdout"), Path(folder, "stderr")])
