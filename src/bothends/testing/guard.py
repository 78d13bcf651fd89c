"""Blocks side effects outside the test while handlers run: connections, file changes, new processes and other databases.

Python reports most of these through its audit hook. ``clients.py`` watches clients written in C and connections that were
already open. ``Harness`` raises an error for a refused action; the crash explorer reports it as a finding.
"""

from __future__ import annotations

import asyncio
import enum
import os
import re
import sys
import sysconfig
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any, NoReturn
from urllib.parse import unquote, urlsplit
from weakref import WeakSet

from bothends.base.config.urls import normal_database
from bothends.base.system.lazy_imports import resolve_lazy_imports
from bothends.stores.sqlite.connection import location
from bothends.testing.leftovers import AbortableThreadJob, end_pools
from bothends.testing.open_descriptors import path_of

_LIBRARIES = tuple({sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")})
_PACKAGE = str(Path(__file__).parents[1])
_DEMO = str(Path(_PACKAGE) / "demo")
_POOLS = "/concurrent/futures/"
_FRAMES_MAX = 200
_ATTEMPTS_MAX = 100
_JOIN_S = 1.0
"""Seconds to wait for a thread that a handler started and did not join."""
_NUMBER = re.compile(r"(?<=^Thread)-\d+")
"""The part of a thread's name that differs from run to run."""
WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND
type _Spawned = threading.Thread | asyncio.Task[Any] | AbortableThreadJob


class OutsideRefused(ConnectionError):
    """Raised in code under test when it attempts a side effect outside the test, such as a network call."""


class SideEffectKind(enum.Enum):
    """The kind of side effect that the guard refused or reported."""

    CALL = "call"
    """A call to another system."""
    WRITE = "write"
    """A change of a file or of another database, or the start of a process, which could change anything."""
    LEFT = "left"
    """A thread or task that still runs after its handler has returned."""
    LASTS = "lasts"
    """A long-lived thread that waits for later work, and that the explorer cannot restart for the next run."""


_STAND_IN = (
    "use answering('http://{place}', app) for urllib, requests and httpx, and recorded(client) for other clients; keep the "
    "stand-in in a global variable of a module in the handlers' folder, or name its module with explore(modules=[...])"
)
_RECORDED = "move this action into a separate function or object, and wrap a stand-in for that in recorded(...)"
_OTHER_DATABASE = (
    "use ctx.connection or ctx.session; if this is the service's own database, pass it as database= (--database), which "
    "overwrites its content; for another database, wrap a stand-in in recorded(...)"
)
_WAIT = "wait for it in the handler, or emit an event for work that may come later"


@dataclass(frozen=True, slots=True)
class SourceLocation:
    """A location in the user's source code: file, line number and function."""

    file: str
    line: int
    function: str

    def __str__(self) -> str:
        return f"{self.file}:{self.line}"


@dataclass(frozen=True, slots=True)
class RefusedSideEffect:
    """A side effect that a handler attempted and the guard refused, with its source location and advice for the user."""

    action: SideEffectKind
    text: str
    """The action in words, such as ``a call to 10.0.0.7:25``."""
    advice: str
    consumer: str
    where: SourceLocation | None


class _IoGuardHolder:
    """Holds the process's active guard. Python's audit hook cannot be removed, so all guards share a single hook."""

    now: SideEffectGuardForTests | None = None
    hooked = False


GUARDS = _IoGuardHolder()


def is_user_file(file: str) -> bool:
    """Returns whether a source file belongs to the user, not to a library or this package."""
    if file.startswith(_PACKAGE):
        return file.startswith(_DEMO)
    return not file.startswith(("<", *_LIBRARIES)) and "/site-packages/" not in file and "/dist-packages/" not in file


def resolve_user_imports() -> None:
    """Carries out the lazy imports of the user's modules, and of the modules that these load in turn. Otherwise they would
    escape the searches and patches of the test kit. An import that fails raises its error where the user's code needs it."""
    seen: set[str] = set()
    while names := [name for name in list(sys.modules) if name not in seen]:
        seen.update(names)
        for module in map(sys.modules.get, names):
            if type(module) is ModuleType and is_user_file(vars(module).get("__file__") or "<"):
                resolve_lazy_imports(module)


class SideEffectGuardForTests:
    """Blocks and records the side effects that code under test attempts outside the test: network calls, file writes,
    processes.

    ``databases`` are URLs of databases that may be opened, and ``reachable`` are servers (``host:port``) that may be called.
    ``psycopg`` says whether this guard watches psycopg; if not, the caller does. ``handling`` returns the name of the consumer
    whose handler is running, and the handler's location. ``strict`` is for the explorer: the guard then also refuses a
    handler's changes to directories, watches thread pools, and stops threads that outlive their handler. Tests with a
    ``Harness`` rely on these being allowed.
    """

    def __init__(
        self,
        databases: Iterable[str] = (),
        *,
        reachable: Iterable[str] = (),
        psycopg: bool = True,
        handling: Callable[[], tuple[str, SourceLocation | None]] = lambda: ("", None),
        strict: bool = False,
    ) -> None:
        self.databases = [normal_database(url) for url in databases]
        self._files = {os.path.realpath(sqlite_file(location(url))) for url in self.databases if url.startswith("sqlite:")}
        self._reachable = set(reachable) | {place for url in self.databases for place in _servers(url)}
        self.psycopg = psycopg
        self.handling = handling
        self.strict = strict
        self.is_disturbed = False
        """Whether a fault was injected into this run. The resulting error may legitimately leave unfinished jobs in a thread
        pool."""
        self.before_end: Callable[[], None] = lambda: None
        """Called when a handler has returned, so that the explorer can first finish the threads that it schedules."""
        self.made: list[str] = []
        """The paths that ``tempfile`` has created for handlers in the user's directories. They live in the explorer's file
        overlay."""
        self.attempts: dict[RefusedSideEffect, None] = {}
        self.unrelated: dict[str, None] = {}
        """Descriptions of refused actions by threads that no handler is known to use, such as a metrics exporter."""
        self.on_allowed: Callable[[str, tuple[object, ...]], None] | None = None
        """Called with each allowed file audit event and its paths, so that the kernel guard can allow them too."""
        self.collect: Callable[[], object] = lambda: None
        """Called to record what the kernel guard has refused since the previous call."""
        self._threads: WeakSet[threading.Thread] = WeakSet()
        """The threads that run the handlers, and all that these have started."""
        self._first_thread = threading.current_thread()
        self._temporary: set[str] = set()
        self._system_folder = os.path.realpath(tempfile.gettempdir()) if strict else None
        self._indirect: WeakSet[threading.Thread] = WeakSet()
        """Threads that the standard library has started for a handler. The guard cannot tell whether they still have work."""
        self._joined: set[threading.Thread] = set()
        self._running: list[tuple[int, list[tuple[_Spawned, SourceLocation]]]] = []
        """The thread of each running handler, and the threads and tasks that it has started. Handlers can be nested."""

    @contextmanager
    def up(self) -> Iterator[None]:
        """Activates the guard until the end of the block. Must be used inside ``clients.watched``."""
        if not GUARDS.hooked:
            GUARDS.hooked = True
            sys.addaudithook(_audit_hook)
        self._threads.add(threading.current_thread())
        before, GUARDS.now = GUARDS.now, self
        try:
            yield
        finally:
            GUARDS.now = before

    def is_up(self) -> bool:
        return GUARDS.now is self

    def is_handling(self) -> bool:
        """Returns whether a handler runs in this thread."""
        return self.is_up() and any(thread == threading.get_ident() for thread, _ in self._running)

    def is_helping(self) -> bool:
        """Returns whether the current thread is a secondary thread that works for the explorer's handlers, such as the one in
        which FastAPI runs a synchronous route."""
        is_secondary = threading.current_thread() is not self._first_thread
        return self.strict and self.is_up() and is_secondary and self.works_for_handlers()

    def _innermost(self) -> int:
        """Returns the index in ``_running`` of this thread's innermost handler, or -1 (the last handler) if it has none. Two
        handlers may be interleaved."""
        return max((n for n, (thread, _) in enumerate(self._running) if thread == threading.get_ident()), default=-1)

    def refuse(self, action: SideEffectKind, text: str, advice: str) -> NoReturn:
        """Raises OutsideRefused, and records the action and the line that caused it."""
        if self.works_for_handlers():
            self.note(action, text, advice, _users_line())
        else:
            self.note_unrelated(text)
        raise OutsideRefused(f"{text} is refused in a test, where nothing stands in for it: {advice}")

    def note(self, action: SideEffectKind, text: str, advice: str, where: SourceLocation | None) -> None:
        consumer, handler = self.handling()
        if len(self.attempts) < _ATTEMPTS_MAX:
            self.attempts.setdefault(RefusedSideEffect(action, text, advice, consumer, where or handler))

    def note_unrelated(self, text: str) -> None:
        if len(self.unrelated) < _ATTEMPTS_MAX:
            self.unrelated.setdefault(text.removesuffix(","))

    def is_own_thread(self) -> bool:
        """Returns whether this thread runs the handlers, or was started for them."""
        return threading.current_thread() in self._threads

    def works_for_handlers(self) -> bool:
        """Returns whether handlers are responsible for what this thread does now. That includes older threads while they run
        the user's code or a job of a thread pool."""
        return self.is_own_thread() or any(
            is_user_file(frame.f_code.co_filename) or _POOLS in frame.f_code.co_filename for frame in _frames()
        )

    # Checks called by the audit hook

    def call(self, host: Any, port: Any) -> None:
        """Refuses a connection to ``host:port`` unless that server is allowed."""
        name = host.decode("ascii", "replace") if isinstance(host, bytes) else str(host)
        place = f"{name}:{port}" if port is not None else name
        if not self.is_reachable(name, port):
            self.refuse(SideEffectKind.CALL, f"a call to {place}", _STAND_IN.format(place=place))

    def look_up(self, host: Any, port: Any) -> None:
        """Refuses a DNS lookup, the first step of a connection, unless the host is allowed."""
        if host and str(host) not in {place.rpartition(":")[0] for place in self._reachable}:
            self.call(host, port)

    def is_reachable(self, host: str, port: Any) -> bool:
        """Returns whether handlers may connect to ``host:port``.

        In strict mode no server is allowed. The explorer redirects only psycopg to its scratch database, so another driver on
        the same port would reach the real one.
        """
        return not self.strict and f"{host}:{port}" in self._reachable

    def write(self, path: Any) -> None:
        """Refuses a write to a file unless it is allowed. Directories are allowed, since opening one for writing creates an
        unnamed temporary file."""
        if not isinstance(path, int) and not os.path.isdir(path):
            self._change(path)

    def change_entry(self, event: str, arguments: tuple[Any, ...]) -> None:
        """Refuses an audit event of ``_ENTRIES``, such as a rename or a mkdir, unless its paths are allowed. It applies only in
        strict mode and while a handler runs, since a test case may prepare its own directories."""
        if not (self.strict and self._running):
            return
        paths = arguments[_ENTRIES[event]]
        folders = (None,) if event == "os.truncate" else arguments[-len(paths) :]
        for path, folder in zip(paths, folders, strict=True):
            if isinstance(path, int):
                if os.name == "posix" and os.path.lexists(name := path_of(path)):  # else a pipe, or a file without a name
                    self._change(name)
                continue
            name = path if folder in (None, -1) else os.path.join(path_of(folder), os.fsdecode(path))
            is_own = name is not path and self.is_temporary(os.path.normpath(name))  # it may be a link to any file
            if not (is_own or (event == "os.mkdir" and os.path.isdir(name))):
                self._change(name)

    def _change(self, path: Any) -> None:
        name = os.path.realpath(os.fsdecode(path))
        if not (name.startswith(("/dev/", "/proc/")) or self.is_temporary(name) or _is_bytecode(name) or is_logging()):
            kind = "folder" if os.path.isdir(name) else "file"
            self.refuse(SideEffectKind.WRITE, f"a change of the {kind} {os.fsdecode(path)}", _RECORDED)

    def temporary(self, path: Any) -> None:
        """Allows writes to a path that ``tempfile`` has created, since only this process uses it. In the explorer, a handler's
        path is only allowed if it is in the system's temporary directory; other paths are added to ``made``."""
        name = os.path.realpath(os.fsdecode(path))
        if self.strict and self._running and os.path.dirname(name) != self._system_folder and not self.is_temporary(name):
            self.made.append(name)
        else:
            self._temporary.add(name)

    def is_temporary(self, resolved: str) -> bool:
        """Returns whether a path may be written because ``tempfile`` created it or one of its parent directories."""
        return resolved.startswith(tuple(self._temporary))

    def open_sqlite(self, database: Any) -> None:
        name = os.fsdecode(database)
        path = sqlite_file(name)
        if path in ("", ":memory:") or "mode=memory" in name or "mode=ro" in name:
            return
        if os.path.realpath(path) not in self._files:
            self.refuse(SideEffectKind.WRITE, f"a connection to another SQLite database, {path},", _OTHER_DATABASE)

    # Tracking a handler and the threads and tasks that it starts

    def begin(self) -> None:
        """Notes that a handler begins in this thread."""
        self._running.append((threading.get_ident(), []))

    def end(self) -> None:
        """Called when a handler has returned or failed. Reports the threads that it did not join and the tasks that are not
        done, and stops them."""
        self.before_end()
        _, started = self._running.pop(self._innermost())
        if indirect := [spawned for spawned, _ in started if spawned in self._indirect]:
            end_pools(indirect)
        for spawned, where in started:
            if isinstance(spawned, threading.Thread):
                if spawned not in self._joined:
                    if spawned in self._indirect:
                        self.note(SideEffectKind.LASTS, "threads that Python starts for this line", "", where)
                    else:
                        self.note_left(spawned, where)
                    if self.strict and isinstance(spawned, threading.Timer):
                        spawned.cancel()
                    spawned.join(_JOIN_S)
                self._joined.discard(spawned)
                if isinstance(spawned.run, AbortableThreadJob):
                    spawned.run.end()
            elif isinstance(spawned, AbortableThreadJob):
                if spawned.future is not None and not spawned.future.done():
                    if not self.is_disturbed:
                        self.note_left(spawned, where)
                    spawned.end(_JOIN_S)
            elif not spawned.done():
                self.note(SideEffectKind.LEFT, f"the task {getattr(spawned.get_coro(), '__qualname__', '')}", _WAIT, where)
                spawned.cancel()
        self.collect()

    def note_left(self, spawned: threading.Thread | AbortableThreadJob, where: SourceLocation) -> None:
        if isinstance(spawned, AbortableThreadJob):
            text = f"{spawned.name} in a thread pool"
        else:
            text = f"the thread {_NUMBER.sub('', spawned.name)}"
        self.note(SideEffectKind.LEFT, text, _WAIT, where)

    def started(self, spawned: _Spawned) -> None:
        """Records that the current thread is starting a thread, an asyncio task or a thread pool job."""
        if isinstance(spawned, threading.Thread) and self.is_up() and self.works_for_handlers():
            self._threads.add(spawned)
        if self._running and (where := _find_starting_line()) is not None:
            self._running[self._innermost()][1].append((spawned, where))
            if self.strict and isinstance(spawned, threading.Thread):
                vars(spawned)["run"] = AbortableThreadJob(spawned.run)
                files = (frame.f_code.co_filename for frame in _frames())
                if not is_user_file(next(file for file in files if is_user_file(file) or not file.startswith(_PACKAGE))):
                    self._indirect.add(spawned)

    def joined(self, thread: threading.Thread) -> None:
        self._joined.add(thread)

    def make_task(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        """A task factory for an event loop, which records each task that it creates."""
        task: asyncio.Task[Any] = asyncio.Task(coroutine, loop=loop, **options)
        self.started(task)
        return task


# Databases


def sqlite_file(database: str) -> str:
    """Returns the path in SQLite's argument, which is a path or a URI."""
    return unquote(database.removeprefix("file:").partition("?")[0]) if database.startswith("file:") else database


def _servers(url: str) -> Iterator[str]:
    if url.startswith("postgresql:"):
        parts = urlsplit(url)
        for place in parts.netloc.rpartition("@")[2].split(","):
            yield place if ":" in place.rpartition("]")[2] else f"{place}:5432"


# The stack


def _frames() -> Iterator[FrameType]:
    """Yields the stack's frames from the innermost, without those of this module."""
    frame: FrameType | None = sys._getframe(1)
    for _ in range(_FRAMES_MAX):
        if frame is None:
            return
        if frame.f_code.co_filename != __file__:
            yield frame
        frame = frame.f_back


def _where(frame: FrameType) -> SourceLocation:
    return SourceLocation(frame.f_code.co_filename, frame.f_lineno, frame.f_code.co_name)


def _users_line() -> SourceLocation | None:
    return next((_where(frame) for frame in _frames() if is_user_file(frame.f_code.co_filename)), None)


def _find_starting_line() -> SourceLocation | None:
    """Returns the user's line that started a thread or task. None if a library started it for its own purposes."""
    for frame in _frames():
        file = frame.f_code.co_filename
        if is_user_file(file):
            return _where(frame)
        is_bothends = file.startswith(_PACKAGE) and not file.endswith("/testing/clients.py")
        if is_bothends or "site-packages" in file or _POOLS in file:
            return None
    return None


def _is_bytecode(resolved: str) -> bool:
    prefix = sys.pycache_prefix
    return "__pycache__" in resolved or (prefix is not None and f"{resolved}/".startswith(f"{os.path.realpath(prefix)}/"))


def is_logging() -> bool:
    """Returns whether the ``logging`` package is making the current call. Writing a log file does not count as a handler's side
    effect."""
    for frame in _frames():
        if is_user_file(frame.f_code.co_filename):
            return False
        if frame.f_globals.get("__name__", "").partition(".")[0] == "logging":
            return True
    return False


# The audit hook


def _connect(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    address = arguments[1]
    guard.call(*(address[:2] if isinstance(address, tuple) else (address, None)))


def _open(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    path, _, flags = arguments
    if flags & WRITING:
        guard.write(path)


def _run(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    program = os.fsdecode(arguments[0]) if arguments else "this one"
    guard.refuse(SideEffectKind.WRITE, f"another process ({program})", _RECORDED)


def _signal(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    if arguments[0] != os.getpid():
        _signal_others(guard, arguments)


def _signal_others(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    if guard.strict and arguments[1]:  # signal 0 only asks whether the process is there
        guard.refuse(SideEffectKind.WRITE, "a signal to another process", _RECORDED)


def _change(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    if not _is_relative(arguments):
        guard.write(arguments[0])


def _link(guard: SideEffectGuardForTests, arguments: tuple[Any, ...]) -> None:
    if not guard.strict:  # else ``change_entry`` checks the link itself, and not its target
        _change(guard, arguments)


def _is_relative(arguments: tuple[Any, ...]) -> bool:
    """Returns whether an audit event's path is relative to a directory descriptor. ``shutil.rmtree`` makes such calls, and its
    own audit event has already been checked."""
    return isinstance(arguments[-1], int) and arguments[-1] != -1


_ENTRIES = {
    **dict.fromkeys(("os.remove", "os.rmdir", "shutil.rmtree", "os.mkdir", "os.truncate"), slice(1)),
    **dict.fromkeys(("os.chmod", "os.chown", "os.utime"), slice(1)),
    "os.rename": slice(2),
    "os.link": slice(1, 2),
    "os.symlink": slice(1, 2),
}
"""The audit events that change the file system without opening a file, each with the slice of its arguments that are paths."""
_FILES = {**_ENTRIES, **dict.fromkeys(("open", "sqlite3.connect", "tempfile.mkstemp", "tempfile.mkdtemp"), slice(1))}
_AUDIT_CHECKS: dict[str, Callable[[SideEffectGuardForTests, tuple[Any, ...]], None]] = {
    "socket.connect": _connect,
    "socket.sendto": _connect,
    "socket.getaddrinfo": lambda guard, arguments: guard.look_up(*arguments[:2]),
    "open": _open,
    "sqlite3.connect": lambda guard, arguments: guard.open_sqlite(arguments[0]),
    "tempfile.mkstemp": lambda guard, arguments: guard.temporary(arguments[0]),
    "tempfile.mkdtemp": lambda guard, arguments: guard.temporary(arguments[0]),
    **dict.fromkeys(("os.remove", "os.rename", "os.rmdir", "os.truncate", "os.link", "shutil.rmtree"), _change),
    "os.symlink": _link,
    "os.kill": _signal,
    "os.killpg": _signal_others,
    **dict.fromkeys(
        ("subprocess.Popen", "os.system", "os.posix_spawn", "os.spawn", "os.exec", "os.fork", "os.forkpty", "pty.spawn"), _run
    ),
}


def _audit_hook(event: str, arguments: tuple[Any, ...]) -> None:
    guard = GUARDS.now
    if guard is not None and (check := _AUDIT_CHECKS.get(event)) is not None:
        check(guard, arguments)
    if guard is not None and event in _ENTRIES:
        guard.change_entry(event, arguments)
    if guard is not None and event in _FILES and guard.on_allowed is not None and (event != "open" or arguments[2] & WRITING):
        guard.on_allowed(event, arguments[_FILES[event]])
