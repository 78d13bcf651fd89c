"""Makes a temporary copy of the working tree, with an interpreter that imports the copy's ``src``.

``PYTHONPATH`` would not do: tests give their child processes another, and these would import the editable install. So the copy
has a virtual environment of its own, which puts its ``src`` first and borrows all other packages.
"""

from __future__ import annotations

import os
import shutil
import site
import subprocess
import sys
import sysconfig
import tempfile
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

_UNDERTAKER = 'read _; rm -rf "$0"'
"""Waits for the end of its input, which also comes if this process is killed."""
_NOT_INHERITED = ("PYTHONPATH", "PYTHONHOME", "PYTHONPYCACHEPREFIX", "PYTEST_ADDOPTS", "PYTEST_CURRENT_TEST")


@dataclass(frozen=True)
class Copy:
    origin: Path
    tree: Path
    lifeline: int
    """A file descriptor. The copy is deleted when no process has it any more."""

    @property
    def home(self) -> Path:
        return self.tree / ".venv"

    @property
    def packages(self) -> Path:
        return Path(sysconfig.get_path("purelib", "venv", {"base": str(self.home)}))

    def python(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs the copy's interpreter in the copy. Its ``stdout`` has both streams."""
        programs = self.home / "bin"
        inherited = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
        return subprocess.run(
            [programs / "python", *arguments],
            cwd=self.tree,
            env=inherited | {"VIRTUAL_ENV": str(self.home), "PATH": os.pathsep.join([str(programs), *os.get_exec_path()])},
            pass_fds=[self.lifeline],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            check=False,
        )


@contextmanager
def copy_of(origin: Path) -> Iterator[Copy]:
    """Copies the files that git does not ignore, committed or not."""
    folder = Path(tempfile.mkdtemp(prefix="bothends-planted-")).resolve()
    with subprocess.Popen(["sh", "-c", _UNDERTAKER, folder], stdin=subprocess.PIPE, start_new_session=True) as undertaker:
        assert undertaker.stdin is not None
        copy = Copy(origin.resolve(), folder / "tree", undertaker.stdin.fileno())
        _copy_files(copy)
        _make_environment(copy)
        yield copy


def _copy_files(copy: Copy) -> None:
    listed = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=copy.origin)
    for name in map(os.fsdecode, listed.split(b"\0")):
        if (copy.origin / name).is_file():  # git also lists a file whose deletion is not staged
            (copy.tree / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(copy.origin / name, copy.tree / name)


def _make_environment(copy: Copy) -> None:
    venv.create(copy.home, symlinks=True)
    borrowed = [f"import site; site.addsitedir({folder!r})" for folder in site.getsitepackages()]
    (copy.packages / "planted.pth").write_text("\n".join([str(copy.tree / "src"), *borrowed, ""]))
    theirs, ours = Path(sys.executable).parent, copy.home / "bin"
    for program in theirs.iterdir():
        if (ours / program.name).exists() or not program.is_file():
            continue
        with program.open("rb") as file:
            script = file.read() if file.read(2) == b"#!" else None
        if script is None:
            (ours / program.name).symlink_to(program)
        else:  # a command such as `bothends` names its interpreter
            (ours / program.name).write_bytes(b"#!" + script.replace(bytes(theirs / "python"), bytes(ours / "python")))
            shutil.copymode(program, ours / program.name)
