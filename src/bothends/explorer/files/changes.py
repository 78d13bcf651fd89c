"""Records file changes as steps of a run, and describes the changed files at its end for comparison."""

import errno
import hashlib
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from types import FrameType

from bothends.explorer.databases.saved_states import MASKED, CheckerStateSnapshot, Row, TableDifference
from bothends.explorer.files.overlay import FileSystemOverlay
from bothends.explorer.world.boundaries import Crash, Fault, FaultPointKind
from bothends.explorer.world.outside import shown
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.testing.guard import SideEffectGuardForTests, is_logging, is_user_file
from bothends.testing.stand_ins import CommitDependentCallKind, DuplicateCallCountMode, RecordedExternalCall

FILES = "changed files"
"""The name of the table that lists the changed files in a saved state."""
KEEPS = "keeps"
"""The kind of timeline event that names the folder of a change which is not compared, such as one in a cache."""
_COLUMNS = ("path", "content", "lines")
DELETED = "‹deleted›"
_TRANSIENT = re.compile(r"(\.(tmp|temp|part|partial|lock|pid)|~)$")
"""Matches temporary and lock files that only serve a write. A crash may leave them behind."""
_CACHE = re.compile(r"(^\.?|[-_])caches?$", re.IGNORECASE)
_OWN_FOLDER = re.compile(r"^\.|^(site|dist)-packages$")
_OWN_MODULE = re.compile("cache|session|telemetry")
"""Where libraries keep files for themselves, and the modules that do nothing else."""
_EXPLORER = os.path.dirname(os.path.dirname(__file__))
_TEXT_MAX = 10_000_000
"""Bytes of a file that are compared, besides its size."""


class FileChangeRecorder:
    """Records the file changes of one run, and injects faults into them. ``ignore`` has paths, folders and patterns that are
    not compared; those that match are added to ``ignored``."""

    def __init__(
        self,
        overlay: FileSystemOverlay,
        recording: FaultInjectingRunRecorder,
        guard: SideEffectGuardForTests,
        ignore: Sequence[str],
        ignored: set[str],
    ) -> None:
        self._overlay = overlay
        self.recording = recording
        self._guard = guard
        self._ignore = ignore
        self._ignored = ignored
        self._home = os.getcwd()
        self._authors: dict[str, tuple[str, str]] = {}
        """The consumer and the message that have last changed each path as part of their work."""
        self._appended: set[str] = set()

    def _is_work(self, path: str) -> bool:
        """Returns whether a change that is made now belongs to the work of the checked code.

        That leaves out what a module does when it is imported, logs, caches, and what a library keeps for itself.
        """
        if not self.recording.running or is_logging() or _is_importing():
            return False
        if any(map(_CACHE.search, self._folders_of(path))) or self._is_for_a_library(path):
            self.recording.note(KEEPS, shown("path", self._relative(os.path.dirname(path))))
            return False
        return True

    def happens_once(self, folder: str) -> bool:
        """Returns whether ``folder`` is being created by an import or by a library for itself. No run resets the memory of such
        code, so it will not create the folder again."""
        return _is_importing() or self._is_for_a_library(f"{folder}/a file")

    def _is_for_a_library(self, path: str) -> bool:
        author = next((frame for frame in _callers() if not _is_standard(frame)), None)
        if author is None or is_user_file(author.f_code.co_filename):
            return False
        if path.startswith(_user_folders()) or _OWN_MODULE.search(author.f_globals.get("__name__", "")):
            return True
        return any(_OWN_FOLDER.search(name) or _CACHE.search(name) for name in self._folders_of(path))

    def _folders_of(self, path: str) -> list[str]:
        """Returns the names of a path's folders, without those that it shares with the working directory."""
        return os.path.relpath(path, os.path.commonpath([path, self._home])).split("/")[:-1]

    def step(self, verb: str, *paths: str) -> None:
        """Records that the code is about to ``write``, ``append`` to, ``rename`` or ``delete`` a path, and injects the fault
        that is planned there.

        After a planned crash the code goes on to its next step, since it fills a file only after it has opened it.
        """
        named = [path for path in paths if not self._is_temporary(path) and not self._is_ignored(path)]
        if not named or not self._is_work(named[-1]):
            return
        if verb == "rename" and len(named) == 1:
            verb = "write" if named[0] == paths[-1] else "delete"
        arguments = tuple(zip(("path", "to"), map(self._relative, named), strict=False))
        recording = self.recording
        author = (recording.consumer, recording.message)
        is_lost = verb == "delete" and self._authors.get(named[0]) != author and not _TRANSIENT.search(named[0])
        role = CommitDependentCallKind.DELETION if is_lost and os.path.lexists(self._overlay.locate(named[0])) else None
        call = RecordedExternalCall(f"file.{verb}", None, arguments, False, effect=DuplicateCallCountMode.FILE, role=role)
        description = ", ".join(f"{name}={shown(name, value)}" for name, value in arguments)
        fault = recording.arrive(FaultPointKind.CALL, f"{call.name}({description})", users=True, durable=True, call=call)
        if fault is Fault.FAILS:
            raise OSError(errno.ENOSPC, "the disk is full (made by the crash explorer)")
        self._authors |= dict.fromkeys(named, author)
        if verb == "append":
            self._appended.update(named)
        if fault is Fault.CRASH_AFTER:
            with suppress(Crash):
                recording.die()

    def stop_if_dead(self, folder: str) -> None:
        """Raises Crash if a dead process would remove a folder. The removal is not a recorded step, but the folder may be a
        lock."""
        if self.recording.dead and not self._is_temporary(folder) and self._is_work(folder):
            raise Crash

    def _is_temporary(self, path: str) -> bool:
        """Returns whether ``tempfile`` generated the name of ``path``, which then differs in each run."""
        return self._guard.is_temporary(path) or path.startswith(tuple(self._guard.made))

    def _is_ignored(self, path: str) -> bool:
        for name in self._ignore:
            pattern = os.path.normpath(name)
            spellings = (path, self._relative(path))
            if any(fnmatchcase(spelling, pattern) or fnmatchcase(spelling, f"{pattern}/*") for spelling in spellings):
                self._ignored.add(name)
                return True
        return False

    def _relative(self, path: str) -> str:
        return path.removeprefix(f"{self._home}/")

    # The end of the run

    def save(self, saved_state: CheckerStateSnapshot) -> None:
        """Adds a table of the files that the checked code has changed to ``saved_state``, if there are any."""
        if rows := list(self._rows()):
            saved_state.put(FILES, _COLUMNS, rows)

    def _rows(self) -> Iterator[Row]:
        for path in self._overlay.touched():
            if not self._has_author(path) or self._is_temporary(path) or _TRANSIENT.search(path):
                continue
            before = _read(path)
            after = _read(self._overlay.locate(path))
            if after == before:
                continue
            is_appended = path in self._appended
            lines = str(after[1].count(b"\n")) if after is not None and is_appended else "None"
            yield self._relative(path), _described(after, is_new=before is None and not is_appended), lines

    def _has_author(self, path: str) -> bool:
        while path and path not in self._authors:
            path = path.rpartition("/")[0]
        return bool(path)

    def littered(self) -> list[str]:
        """Returns the user's folders in which the run has left temporary files."""
        return [os.path.dirname(name) for name in self._guard.made if os.path.lexists(self._overlay.locate(name))]


def only_files_are_doubled(differences: Sequence[TableDifference]) -> bool:
    """Returns whether a run has duplicated a file or its appended lines, and all other differences are rows that name that
    file."""
    names = [os.path.basename(path) for difference in differences for path in _doubled_paths(difference)]
    others = [str(difference.surplus) for difference in differences if difference.table != FILES]
    return bool(names) and all(any(name in rows for name in names if name != MASKED) for rows in others)


def _doubled_paths(difference: TableDifference) -> list[str]:
    """Returns the paths of the files that a run has one too many of, or to which it has appended more."""
    if difference.table != FILES or difference.columns != _COLUMNS:
        return []
    missing = [row for row in difference.missing if row[1] != DELETED]
    surplus = [row for row in difference.surplus if row[1] != DELETED]
    is_doubled = len(surplus) > len(missing) or _count_lines(surplus) > _count_lines(missing)
    return [row[0] for row in surplus] if is_doubled else []


def _count_lines(rows: Sequence[Row]) -> int:
    return sum(int(row[2]) for row in rows if row[2].isdigit())


def _read(path: str) -> tuple[int, bytes] | None:
    """Returns the size and the first bytes of a file, or None if there is none."""
    if os.path.islink(path):
        return 0, b""
    if not os.path.isfile(path):
        return None
    try:
        with open(path, "rb") as file:
            return os.path.getsize(path), file.read(_TEXT_MAX)
    except PermissionError:
        return os.path.getsize(path), b""


def _described(content: tuple[int, bytes] | None, *, is_new: bool) -> str:
    """Describes a file by its size and hash, without showing its content. Archives and documents contain the real time, so a
    new binary file is only described as existing."""
    if content is None:
        return DELETED
    size, start = content
    if is_new and (b"\0" in start or "\ufffd" in start.decode(errors="replace") or start.startswith(b"%PDF")):
        return "‹binary›"
    return f"‹{size:,} bytes, {hashlib.sha256(start).hexdigest()[:8]}›"


def _user_folders() -> tuple[str, ...]:
    """Returns where the environment tells programs to keep their settings and caches."""
    return tuple(f"{folder}/" for kind in ("CACHE", "CONFIG", "STATE") if (folder := os.environ.get(f"XDG_{kind}_HOME")))


def _callers() -> Iterator[FrameType]:
    """Yields the frames that have called a file function, from the innermost to where the explorer has called the code."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        file = frame.f_code.co_filename
        if os.path.dirname(file) != os.path.dirname(__file__):
            if file.startswith(_EXPLORER):
                return
            yield frame
        frame = frame.f_back


def _is_importing() -> bool:
    return any(frame.f_code.co_filename.startswith("<frozen importlib") for frame in _callers())


def _is_standard(frame: FrameType) -> bool:
    is_named_so = frame.f_globals.get("__name__", "").partition(".")[0] in sys.stdlib_module_names
    return is_named_so and not is_user_file(frame.f_code.co_filename)
