"""What a container's first process must do. A subreaper gets orphans as process 1 does, and needs no privilege."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

APP = """
import os, subprocess
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from bothends import JobRun, Service

@asynccontextmanager
async def lifespan():
    gate, held = os.pipe()  # each `cat` outlives its shell
    script = "exec 3<&0; for n in $(seq 20); do cat <&3 & echo $!; done > pids"
    subprocess.run(["sh", "-c", script], stdin=gate, check=True)
    os.close(held)
    Path("status").touch()
    yield

shop = Service("shop", database="sqlite:///shop.db", lifespan=lifespan)

@shop.job("sweep", every=timedelta(days=1))
def sweep(run: JobRun) -> None: ...
"""
SUBREAPER = """
import ctypes, os, subprocess, sys
from concurrent.futures import ThreadPoolExecutor
from bothends import cli

assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0
assert cli.run(["schema", "apply", "--app", "shop"]) == 0
start, thread = lambda apart: subprocess.Popen(["sh", "-c", "exit 7"], start_new_session=apart), ThreadPoolExecutor(1)
own = [start(False), start(True), thread.submit(start, True).result()] if int(sys.argv[1]) else []
for one in own:
    os.waitid(os.P_PID, one.pid, os.WEXITED | os.WNOWAIT)
status = cli.run(["work", "shop"])
print(status, *(one.wait() for one in own))
"""
FIRST = """
import os, signal
from bothends import cli

os.getpid, cli.run = lambda: 1, lambda arguments: os.kill(int(os.readlink("/proc/self")), signal.SIGTERM) or signal.pause()
cli.main(["schema", "apply"])
"""


@pytest.mark.parametrize(("own", "statuses"), [(0, "0"), (1, "0 7 7 7")], ids=["alone", "beside children of the application"])
def test_the_supervisor_reaps_orphans_and_nothing_else(tmp_path, own, statuses):
    (tmp_path / "shop.py").write_text(APP)
    with subprocess.Popen(
        [sys.executable, "-c", SUBREAPER, str(own)], cwd=tmp_path, stdout=subprocess.PIPE, text=True
    ) as first:
        try:
            until((tmp_path / "status").exists)
            orphans = (tmp_path / "pids").read_text().split()
            assert len(orphans) == 20
            until(lambda: not [pid for pid in orphans if Path("/proc", pid).exists()])
        finally:
            first.terminate()
            said = first.communicate(timeout=HANG_S)[0]
    assert said.splitlines()[-1] == statuses


def test_sigterm_is_handled_before_a_command_has_set_its_handler():
    """Without a handler the kernel would drop it. Only the process id is made up."""
    assert subprocess.run([sys.executable, "-c", FIRST], timeout=HANG_S, check=False).returncode == 128 + signal.SIGTERM
