"""A check changes no file or folder of the user's, in any of the ways that Python has for it, and still gives a verdict."""

import fcntl
import gc
import glob
import io
import logging
import os
import shutil
import sqlite3
import tempfile
import uuid
import zipfile
from contextlib import ExitStack, closing, contextmanager, suppress
from os import remove
from pathlib import Path
from time import time

import pytest

from bothends import Service
from bothends.base.system.garbage import pausing_collector
from bothends.explorer import explore
from bothends.explorer.files.functions import FileOverlayPatcher
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.testing.guard import SideEffectGuardForTests
from tests.explorer.planted.events import ONE, Paid
from tests.explorer.replaying import CRASH_AFTER_CALL, replay

pytestmark = pytest.mark.slow


def prepare(folder):
    for name in ("uploads/old", "empty"):
        (folder / name).mkdir(parents=True)
    (folder / "uploads/a").write_text("the user's")
    (folder / "uploads/old/b").write_text("older")
    (folder / "latest").symlink_to("uploads")
    (folder / "first").symlink_to(folder / "uploads/a")


@pytest.fixture
def home(tmp_path, monkeypatch):
    """Is the working directory, with some files, which must be the same in the end."""
    prepare(folder := tmp_path / "home")
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript("create table users (name, picture); insert into users values ('anna', '')")
    monkeypatch.chdir(folder)
    before = files()
    yield folder
    os.chdir(folder)
    assert files() == before


def files():
    return {str(path): (path.lstat().st_mode, path.is_file() and path.read_bytes()) for path in Path().rglob("*")}


# The overlay behaves as the file system does


def appended(path, text="line\n"):
    with open(path, "a") as file:
        file.write(text)
    return file.name


def atomically(path):
    with tempfile.NamedTemporaryFile("w", dir=os.path.dirname(path), delete=False) as file:
        file.write("whole")
    os.replace(file.name, path)


def by_descriptor(folder):
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.close(os.open("new", os.O_CREAT | os.O_WRONLY, dir_fd=descriptor))
        os.unlink("a", dir_fd=descriptor)
        return sorted(os.listdir(descriptor))
    finally:
        os.close(descriptor)


CHANGES = {
    "write": lambda own: Path("uploads/new").write_text("new"),
    "append": lambda own: appended("uploads/a"),
    "append through links": lambda own: (appended("latest/a"), appended("first")),
    "write bytes' names": lambda own: (appended(b"uploads/new"), sorted(os.listdir(b"uploads"))),
    "write atomically": lambda own: atomically("uploads/a"),
    "write without a folder": lambda own: appended("nowhere/new"),
    "write below a file": lambda own: appended("uploads/a/new"),
    "write a folder": lambda own: appended("uploads"),
    "create what exists": lambda own: Path("uploads/a").touch(exist_ok=False),
    "remove, imported by name": lambda own: remove("uploads/a"),
    "remove twice": lambda own: (os.remove("uploads/a"), os.remove("uploads/a")),
    "remove a link": lambda own: (os.remove("latest"), os.remove("first")),
    "rmtree": lambda own: shutil.rmtree("uploads"),
    "rmtree, and begin again": lambda own: (shutil.rmtree("uploads"), os.makedirs("uploads/x"), appended("uploads/x/a")),
    "rmtree of nothing": lambda own: shutil.rmtree("nowhere", ignore_errors=True),
    "copytree": lambda own: shutil.copytree("uploads", "copy"),
    "rmdir": lambda own: os.rmdir("empty"),
    "rmdir with files": lambda own: os.rmdir("uploads"),
    "removedirs": lambda own: (os.remove("uploads/old/b"), os.removedirs("uploads/old")),
    "mkdir twice": lambda own: (os.mkdir("new"), os.mkdir("new")),
    "a folder that exists": lambda own: os.makedirs("uploads", exist_ok=True),
    "rename a changed folder": lambda own: (appended("uploads/a"), os.remove("uploads/old/b"), os.rename("uploads", "done")),
    "move a folder away": lambda own: os.listdir(shutil.move("uploads/old", own.parent)),
    "move here": lambda own: shutil.move(own, "uploads/a"),
    "truncate": lambda own: os.truncate("uploads/a", 3),
    "link": lambda own: (os.link("uploads/a", "new"), appended("new")),
    "symlink": lambda own: (os.symlink("uploads", "new"), os.readlink("new"), sorted(os.listdir("new"))),
    "absolute symlink": lambda own: (os.symlink(os.path.abspath("uploads"), "new"), appended("new/a")),
    "a loop of links": lambda own: (os.symlink("loop", "loop"), appended("loop")),
    "chmod": lambda own: os.chmod("uploads/a", 0o600),
    "descriptors": lambda own: by_descriptor("uploads"),
    "a temporary file here": lambda own: tempfile.NamedTemporaryFile(dir="uploads").close(),
    "a temporary file without a name": lambda own: (os.mkdir("new"), tempfile.TemporaryFile(dir="new").close()),
    "a temporary folder here": lambda own: tempfile.TemporaryDirectory(dir="uploads").cleanup(),
}


def outcome(change):
    with tempfile.TemporaryDirectory() as folder:
        (own := Path(folder, "own")).write_text("new")
        try:
            result = change(own)
        except OSError as error:
            result = type(error), error.filename
    walked = sorted((parent, sorted(folders), sorted(names)) for parent, folders, names in os.walk("."))
    return result, files(), walked, sorted(glob.glob("*/*"))


@contextmanager
def overlaid():
    stand_in = FileOverlayPatcher()
    guard = SideEffectGuardForTests(strict=True)
    with guard.up(), stand_in.installed():
        stand_in.start(FaultInjectingRunRecorder({}), guard, (), set())
        guard.begin()
        yield
        guard.end()
    assert not guard.attempts


@pytest.mark.parametrize("name", CHANGES)
def test_the_code_sees_what_the_file_system_would_show_and_files_stay(name, home):
    with overlaid():
        seen = outcome(CHANGES[name])
    prepare(real := home.with_name("real"))
    shutil.copy("shop.db", real)
    os.chdir(real)
    assert seen == outcome(CHANGES[name])


# Verdicts


def handled(action, **options):
    service = Service("files")
    service.consumer("files").handle(Paid)(lambda paid, ctx: action() and None)
    return explore(service, [ONE], **options)


def causes(report):
    return [finding.cause for finding in (*report.findings, *report.unchecked)]


def zipped():
    with zipfile.ZipFile("export.zip", "w") as archive:
        archive.writestr("a", str(os.times().elapsed))  # the real time


def drafted():
    Path(f"{uuid.uuid4()}.tmp").write_text("draft")
    for draft in sorted(Path().glob("*.tmp"))[:1]:
        draft.replace("uploads/a")


@pytest.mark.parametrize(
    "action",
    [
        lambda: Path("invoice").write_text("2.50"),
        lambda: Path("invoice").write_text(f"2.50 at {time()}"),
        lambda: Path("invoice").exists() or Path("invoice").write_text("2.50"),
        lambda: atomically("uploads/a"),
        zipped,
        drafted,
    ],
    ids=["the same", "with the time", "unless it exists", "atomically", "an archive", "by a draft"],
)
def test_writing_the_same_path_again_is_harmless(action, home):
    report = handled(action)
    assert report.ok, str(report)
    assert not any("same seed" in note for note in report.notes)


@pytest.mark.parametrize(
    ("action", "said"),
    [
        (lambda: appended("ledger"), "the file ledger has 2 lines instead of 1"),
        (lambda: appended("ledger", f"{time()}\n"), "the file ledger has 2 lines instead of 1"),
        (lambda: Path(f"uploads/{uuid.uuid4()}").write_text("2.50"), "is one too many"),
    ],
    ids=["append", "append the time", "another name"],
)
def test_a_second_append_or_copy_is_found(action, said, home):
    report = handled(action)
    assert causes(report) == [FindingCause.FILE_TWICE]
    assert said in str(report)
    assert "calls file." in str(report)


@pytest.mark.parametrize("name", ["uploads/ledger", "uploads", "*/led*", "changed files"])
def test_a_path_can_be_ignored(name, home):
    report = handled(lambda: appended("uploads/ledger"), ignore=[name])
    assert report.ok, str(report)
    assert f"what is ignored ({name})" in report.not_tried


def sql(statement):
    with closing(sqlite3.connect("shop.db")) as db, db:
        return db.execute(statement).fetchall()


def mark_and_write():
    if sql("update users set picture = 'a.png' where picture = '' returning name"):
        Path("a.png").write_bytes(b"\x89PNG")


def write_and_mark():
    Path("a.png").write_bytes(b"\x89PNG")
    sql("update users set picture = 'a.png'")


def delete_and_commit():
    with closing(sqlite3.connect("shop.db")) as db, db:
        db.execute("delete from users")
        Path("uploads/a").unlink(missing_ok=True)


def commit_and_delete():
    sql("delete from users")
    shutil.rmtree("uploads", ignore_errors=True)


def lock_and_write():
    if not os.path.exists("job.lock"):
        Path("job.lock").touch()
        try:
            write_and_mark()
        finally:
            os.remove("job.lock")


def lock_by_folder():
    if not os.path.exists("job.lock"):
        os.mkdir("job.lock")
        try:
            write_and_mark()
        finally:
            os.rmdir("job.lock")


def flock_or_skip():
    """As in the library filelock, a crash comes before the descriptor is closed."""
    descriptor = os.open("job.lock", os.O_CREAT | os.O_RDWR)
    try:
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            write_and_mark()
    finally:
        Path("job.lock").unlink(missing_ok=True)
        os.close(descriptor)


@pytest.mark.parametrize(
    ("function", "found"),
    [
        (mark_and_write, [FindingCause.MARKED_EARLY]),
        (write_and_mark, []),
        (delete_and_commit, [FindingCause.BEFORE_COMMIT]),
        (commit_and_delete, []),
        (lock_and_write, [FindingCause.MARKED_EARLY]),
        (lock_by_folder, [FindingCause.MARKED_EARLY]),
        (flock_or_skip, []),
    ],
)
def test_a_lost_file_an_early_delete_and_a_stale_lock_are_found(function, found, home):
    report = explore(function, [()])
    assert causes(report) == found, str(report)


@pytest.mark.parametrize("how", [0, fcntl.LOCK_NB], ids=["blocking", "polling"])
def test_two_calls_at_once_do_not_stall_at_a_file_s_lock(how, home):
    def pay():
        with open("job.lock", "w") as lock:
            for _ in range(5):
                with suppress(BlockingIOError):
                    fcntl.flock(lock, fcntl.LOCK_EX | how)
                    break
            if sql("select 1 from users where picture = ''"):
                sql("update users set picture = picture || 'a.png'")

    report = explore(pay, [()])
    assert report.ok, str(report)
    assert not any("behind a lock" in line for line in report.not_tried)


def test_an_invariant_reads_the_files_of_its_run(home):
    def is_there():
        assert Path("a.png").read_bytes() == b"\x89PNG"

    report = explore(write_and_mark, [()], invariant=is_there)
    assert report.ok, str(report)
    assert "file changes are redirected to a temporary folder: a.png" in report.notes


def library(name):
    """Returns a function of an installed library, which appends to a file."""
    names = {"__name__": name}
    code = "def keep(path):\n    with open(path, 'a') as file:\n        file.write('line\\n')"
    exec(compile(code, f"/lib/site-packages/{name}.py", "exec"), names)
    return names["keep"]


@pytest.mark.parametrize(
    ("keep", "folder", "found"),
    [
        (library("sdk"), ".config", []),
        (library("diskcache"), "uploads", []),
        (library("storage"), "uploads", [FindingCause.FILE_TWICE]),
        (appended, ".config", [FindingCause.FILE_TWICE]),
        (appended, "page_cache", []),
    ],
)
def test_a_cache_or_what_a_library_keeps_for_itself_is_no_step_and_no_difference(keep, folder, found, home):
    report = handled(lambda: (os.makedirs(folder, exist_ok=True), keep(f"{folder}/own")))
    assert causes(report) == found
    assert any("temporary folder" in note for note in report.notes) == bool(found)
    assert any(note.endswith(f"are not compared: {folder}") for note in report.notes) != bool(found)


def test_a_folder_that_an_import_has_made_is_there_in_later_runs(home, tmp_path, monkeypatch):
    (tmp_path / "makes_a_folder.py").write_text("import os\nos.makedirs('exports/today')")
    monkeypatch.syspath_prepend(tmp_path)

    def export():
        __import__("makes_a_folder")
        Path("exports/today/a").write_text("a")

    report = explore(export, [()])
    assert report.ok, str(report)


class Saving:
    """Saves itself as it is collected, like a ``shelve`` that a crash has left open."""

    def __init__(self):
        self.cycle = self

    def __del__(self):
        Path("uploads/a").write_text("saved")


def test_what_an_object_writes_as_it_is_collected_changes_no_file(home):
    report = handled(lambda: (Saving(), Path("invoice").write_text("2.50")), budget=3, ignore=["uploads"])
    assert report.ok, str(report)


class Littering:
    """A path that leaves garbage, and then allocates enough for the collector to start."""

    def __fspath__(self):
        Saving()
        self.lists = [[] for _ in range(3 * gc.get_threshold()[0])]
        return "uploads/old/b"


@pytest.mark.parametrize("moment", ["within an operation", "between two runs"])
def test_no_object_is_collected_while_files_have_no_stand_in(moment, home):
    before, stand_in = files(), FileOverlayPatcher()
    with stand_in.installed():
        stand_in.start(FaultInjectingRunRecorder({}), SideEffectGuardForTests([]), (), set())
        Path("invoice").write_text("2.50")
        if moment == "between two runs":
            stand_in.stop()
        os.stat(Littering())
    assert files() == before
    assert gc.isenabled()


def test_a_log_is_really_written(home, tmp_path):
    def log():
        with closing(logging.FileHandler(tmp_path / "log")) as handler:
            handler.handle(logging.makeLogRecord({"msg": "reserved"}))

    assert handled(log, budget=3).ok
    assert (tmp_path / "log").read_text().startswith("reserved")


@pytest.mark.parametrize(
    ("path", "change"),
    [
        ("uploads/a", lambda file: os.fchmod(file, 0o600)),
        ("uploads", lambda folder, unlink=os.unlink: unlink("a", dir_fd=folder)),
        ("uploads", lambda folder, rename=os.rename: rename("a", "b", src_dir_fd=folder, dst_dir_fd=folder)),
    ],
    ids=["fchmod", "unlink", "rename"],
)
def test_a_change_by_the_descriptor_of_a_real_file_is_refused(path, change, home):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        assert causes(handled(lambda: change(descriptor))) == [FindingCause.REAL_WRITE]
    finally:
        os.close(descriptor)


def test_what_gets_past_the_stand_in_or_is_too_large_is_refused(home, monkeypatch):
    monkeypatch.setattr("bothends.explorer.files.overlay.ENTRIES_MAX", 2)
    assert causes(handled(lambda: io.FileIO("uploads/a", "w"))) == [FindingCause.REAL_WRITE]
    assert causes(handled(lambda: shutil.rmtree("uploads"))) == [FindingCause.REAL_WRITE]


@pytest.mark.parametrize("rehearse", [False, True])
@pytest.mark.parametrize("mode", ["a", "r+"])
def test_a_file_that_was_open_before_the_check_keeps_its_content(mode, rehearse, tmp_path):
    (path := tmp_path / "ledger").write_text("old,")
    seen = set()

    def book():
        ledger.write("7,")
        if ledger.readable():
            ledger.seek(0)
            seen.add(ledger.read()[:13])
        ledger.write("8,")

    with path.open(mode) as ledger:
        ledger.seek(0, os.SEEK_END)
        ledger.write("before,")
        handled(lambda: book(), budget=3, rehearse=rehearse)
        ledger.write("after")
    assert path.read_text() == "old,before,after"
    assert seen <= {"old,before,7,"}


def test_django_s_storage_saves_a_second_copy_unless_it_overwrites(lite):
    code = """
        import django
        from django.conf import settings
        from django.core.files.base import ContentFile
        from django.core.files.storage import FileSystemStorage
        from PIL import Image

        settings.configure()
        django.setup()

        def save():
            storage = FileSystemStorage("media", directory_permissions_mode=0o755, allow_overwrite=False)
            picture = ContentFile(b"")
            Image.new("RGB", (4, 3)).save(picture, "png")
            assert Image.open(storage.path(storage.save("2030/a.png", picture))).size == (4, 3)
    """
    lite.write("pictures.py", code)
    assert lite.check("pictures:save") == ["file_twice"]
    lite.write("pictures.py", code, {"allow_overwrite=False": "allow_overwrite=True"})
    assert lite.check("pictures:save") == []
    assert not (lite.path / "media").exists()


def test_each_process_starts_in_the_same_working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "exports").mkdir()

    def export():
        os.chdir("exports")
        Path("orders.csv").write_text("7")

    report = replay(CRASH_AFTER_CALL, export, [()])
    assert (report.ok, Path.cwd()) == (True, tmp_path), str(report)


def test_the_collector_stays_paused_until_the_last_of_overlapping_pauses_ends():
    """Two threads may be within file operations at once."""
    with ExitStack() as second:
        with pausing_collector():
            second.enter_context(pausing_collector())
        assert not gc.isenabled()
    assert gc.isenabled()
