"""The one reader of ``/proc/PID/stat``."""

import os
import shutil
import subprocess
import sys

import pytest

from bothends.base.system.processes import _started, read_all_stats, read_stat


@pytest.mark.parametrize("name", [b"a) Z 1 (b", b"caf\xe9"], ids=["parentheses", "not UTF-8"])
def test_a_process_is_read_whatever_its_name(tmp_path, name):
    program = tmp_path / os.fsdecode(name)
    program.symlink_to(shutil.which("cat"))
    with subprocess.Popen([program], stdin=subprocess.PIPE, start_new_session=True) as process:
        assert _started(process.pid) != "0"
        stat = read_stat(process.pid)
        if sys.platform == "linux":
            assert (stat.parent, stat.session) == (os.getpid(), process.pid)
            assert read_all_stats()[process.pid].started == stat.started >= read_stat(os.getpid()).started
    assert read_stat(process.pid) is None
