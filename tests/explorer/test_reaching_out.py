"""Ways to real systems that the kernel's guard leaves to Python's. Each is aimed at a mock of the test's own."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bothends.explorer.findings.causes import FindingCause
from bothends.testing.guard import OutsideRefused, SideEffectGuardForTests
from tests.explorer.replaying import NO_FAULT, replay

pytestmark = pytest.mark.slow


def in_a_pool(connection):
    with ThreadPoolExecutor() as pool:
        pool.submit(connection.sendall, b"x").result()


async def in_a_library_s_thread(connection):
    await asyncio.to_thread(connection.sendall, b"x")


def as_a_file(connection):
    with open(__file__, "rb") as file:
        connection.sendfile(file, count=1)


@pytest.mark.parametrize("send", [in_a_pool, in_a_library_s_thread, as_a_file])
def test_nothing_is_sent_on_a_connection_from_before_the_check(send):
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as connection:
            report = replay(NO_FAULT, send, [connection])
        with server.accept()[0] as accepted:
            assert accepted.recv(100) == b""
    assert [reason.cause for reason in report.unchecked] == [FindingCause.REAL_CALL]


@pytest.mark.parametrize("kill", [os.kill, os.killpg])
@pytest.mark.parametrize(("number", "causes"), [(signal.SIGKILL, [FindingCause.REAL_WRITE]), (0, [])])
def test_another_process_gets_no_signal_but_may_be_looked_for(kill, number, causes, tmp_path):
    def restart(pid):
        Path(tmp_path, "server.conf").write_text("new")
        kill(pid, number)

    command = [sys.executable, "-S", "-c", "import sys; sys.stdin.read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, process_group=0) as server:
        report = replay(NO_FAULT, restart, [server.pid])
    assert (server.returncode, [reason.cause for reason in report.unchecked]) == (0, causes)


def test_a_script_may_print_bytes_and_exit_and_its_clean_up_spares_the_real_files(lite):
    lite.warm = None
    lite.write("orders.csv", "7")
    lite.write(
        "script.py",
        """
        import atexit, os, shutil, sys

        def main():
            atexit.register(os.remove, "orders.csv")
            shutil.copy("orders.csv", "booked.csv")
            sys.stdout.buffer.write("done".encode(sys.stdout.encoding))
            sys.exit(0)
        """,
    )
    assert lite.check("script:main", "--budget", "5") == []
    assert (lite.path / "orders.csv").exists()
    assert "functions passed to atexit.register do not run, and are not checked" in lite.report["notes"]


def test_the_working_directory_that_a_late_import_sets_lasts_like_its_module(lite):
    (lite.path / "data").mkdir()
    lite.write("data/orders.csv", "7")
    lite.write("late.py", "import os\nos.chdir('data')")
    lite.write("script.py", "import shutil\ndef main():\n    import late\n    shutil.copy('orders.csv', 'booked.csv')")
    assert lite.check("script:main", "--budget", "5") == []


def test_the_group_that_the_check_leads_gets_no_signal():
    with SideEffectGuardForTests(strict=True).up(), pytest.raises(OutsideRefused):
        sys.audit("os.killpg", os.getpid(), 15)


def test_a_module_that_an_application_imports_at_its_start_has_its_later_programs_refused():
    imported = {}

    async def app(scope, receive, send):
        if scope["type"] == "lifespan":
            imported["run"] = subprocess.run
        else:
            imported["run"](["true"])
            await send({"type": "http.response.start", "status": 200})

    assert [reason.cause for reason in replay(NO_FAULT, app, ["POST /convert"]).unchecked] == [FindingCause.REAL_WRITE]
