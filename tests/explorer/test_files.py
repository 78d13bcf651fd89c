"""A check changes no file or folder of the user's, in any of the ways that Python has for it."""

import os
import shutil
import tempfile
from pathlib import Path

import pytest

from bothends import Service
from bothends.explorer import explore
from bothends.explorer.findings.causes import Cause
from tests.explorer.planted.events import ONE, Paid

CHANGES = {
    "rmtree": lambda own: shutil.rmtree("uploads"),
    "rmdir": lambda own: os.rmdir("empty"),
    "mkdir": lambda own: os.mkdir("new"),
    "rename a folder": lambda own: os.rename("uploads", "done"),
    "move a folder away": lambda own: shutil.move("uploads", own.parent),
    "replace": lambda own: own.replace("uploads/a"),
    "move here": lambda own: shutil.move(own, "uploads/a"),
    "truncate": lambda own: os.truncate("uploads/a", 0),
    "link": lambda own: os.link(own, "new"),
    "symlink": lambda own: os.symlink("uploads", "new"),
    "remove a symlink": lambda own: os.remove("latest"),
    "chmod a folder": lambda own: os.chmod("uploads", 0o500),
}
HARMLESS = {
    "a folder that exists": lambda own: os.makedirs("uploads", exist_ok=True),
    "temporary names": lambda own: own.rename(own.with_name("other")).chmod(0o600),
    "a temporary folder": lambda own: (own.with_name("in").mkdir(), shutil.rmtree(own.with_name("in"))),
    "a temporary file here": lambda own: tempfile.TemporaryFile(dir="uploads").close(),
}


def files():
    return {path: (path.lstat().st_mode, path.is_file() and path.read_text()) for path in Path().rglob("*")}


@pytest.mark.parametrize("name", [*CHANGES, *HARMLESS])
def test_files_and_folders_stay(name, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in ("uploads", "empty"):
        Path(folder).mkdir()
    Path("uploads/a").write_text("the user's")
    Path("latest").symlink_to("uploads")
    service, before = Service("files"), files()

    @service.consumer("files").handle(Paid)
    def change(paid, ctx):
        with tempfile.TemporaryDirectory() as folder:
            (own := Path(folder, "own")).write_text("new")
            (CHANGES | HARMLESS)[name](own)

    report = explore(service, [ONE], budget=3)
    assert files() == before
    assert report.findings == ()
    assert {reason.cause for reason in report.unchecked} == ({Cause.REAL_WRITE} if name in CHANGES else set())
