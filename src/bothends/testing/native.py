"""Watches libraries that connect or start processes in C, where Python's audit hook does not see them.

Methods are patched on their class, so it does not matter when a client was created or where it is kept. This module does not
import the libraries: each is patched as soon as other code imports it.
"""

from __future__ import annotations

import importlib.util
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from importlib.machinery import ModuleSpec
from typing import Any
from urllib.parse import urlsplit

from bothends.testing.guard import SideEffectGuardForTests, SideEffectKind
from bothends.testing.patches import Put

_RECORDED = "move this action into a separate function or object, and wrap a stand-in for that in recorded(...)"
_OF_A_LOOP = "create_connection create_unix_connection create_datagram_endpoint sock_connect subprocess_exec subprocess_shell"
_PORTS = {"http": 80, "https": 443}


class _NativeNetworkPatcher:
    """Patches C libraries so that they check with the guard before they connect. It is also a ``sys.meta_path`` finder, so that
    it can patch libraries that are imported later."""

    def __init__(self, guard: SideEffectGuardForTests, put: Put) -> None:
        self.guard = guard
        self.put = put
        self._finding: set[str] = set()

    def ask_before(self, owner: Any, names: str, ask: Callable[..., None]) -> None:
        """Patches each method in the space-separated ``names`` that ``owner`` has. While the guard is active, the method first
        calls ``ask`` with its positional arguments."""

        def asking(plain: Any) -> Any:
            def call(*arguments: Any, **options: Any) -> Any:
                if self.guard.is_up():
                    ask(*arguments)
                return plain(*arguments, **options)

            return call

        for name in names.split():
            if hasattr(owner, name):
                self.put(owner, name, asking(getattr(owner, name)))

    def call(self, library: str, place: str = "") -> None:
        """Refuses a call that ``library`` makes to ``place`` (``host:port``), or to an unknown server if ``place`` is empty."""
        self.guard.refuse(SideEffectKind.CALL, f"a call {f'to {place} ' if place else ''}with {library}", _RECORDED)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in _LIBRARIES or name in self._finding:
            return None
        self._finding.add(name)
        try:
            spec = importlib.util.find_spec(name)
        finally:
            self._finding.discard(name)
        if spec is not None and spec.loader is not None:
            execute = spec.loader.exec_module

            def execute_and_watch(module: Any) -> None:
                execute(module)
                if module.__name__ == name:  # a loader may serve several modules
                    _LIBRARIES[name](self, module)

            self.put(spec.loader, "exec_module", execute_and_watch)
        return spec


@contextmanager
def native_watched(guard: SideEffectGuardForTests, put: Put) -> Iterator[None]:
    """Within the block, makes the known C libraries check with ``guard`` before they connect or start a process.

    Does nothing unless the guard is strict, as in the explorer. Tests with a ``Harness`` rely on these libraries, and do not
    repeat handlers unless asked to.
    """
    if not guard.strict:
        yield
        return
    watcher = _NativeNetworkPatcher(guard, put)
    for name, watch in _LIBRARIES.items():
        if (module := sys.modules.get(name)) is not None:
            watch(watcher, module)
    sys.meta_path.insert(0, watcher)
    try:
        yield
    finally:
        if sys.meta_path:  # None while the interpreter ends
            # An import may be reading the old list.
            sys.meta_path = [finder for finder in sys.meta_path if finder is not watcher]


def _pycurl(watcher: _NativeNetworkPatcher, pycurl: Any) -> None:
    def ask(curl: Any = None, *_: object) -> None:
        watcher.call("pycurl", _server_in(curl.getinfo(pycurl.EFFECTIVE_URL) or "") if curl is not None else "")

    watcher.ask_before(pycurl.Curl, "perform perform_rb perform_rs send ws_send", ask)
    watcher.ask_before(pycurl.CurlMulti, "add_handle", lambda _, *curl: ask(*curl))


def _server_in(url: str) -> str:
    """Returns ``host:port``, without the URL's password and path. Empty if there is none."""
    try:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        return f"{parts.hostname}:{parts.port or _PORTS.get(parts.scheme, parts.scheme)}" if parts.hostname else ""
    except ValueError:
        return ""


def _grpc(watcher: _NativeNetworkPatcher, grpc: Any) -> None:
    def ask(channel: Any, *_: object) -> None:
        target = getattr(channel, "target", "")
        target = target() if callable(target) else target
        watcher.call("grpc", (target.decode(errors="replace") if isinstance(target, bytes) else target).rpartition("/")[2])

    core = sys.modules.get("grpc._cython.cygrpc")
    watcher.ask_before(getattr(core, "Channel", None), "segregated_call integrated_call", ask)
    watcher.ask_before(getattr(core, "AioChannel", None), "call", ask)


def _driver(name: str, watcher: _NativeNetworkPatcher, module: Any) -> None:
    watcher.ask_before(module, "_connect" if name == "psycopg2" else "connect Connect", lambda *_: watcher.call(name))


def _methods(library: str, owner: str, names: str, watcher: _NativeNetworkPatcher, module: Any) -> None:
    watcher.ask_before(getattr(module, owner, None), names, lambda *_: watcher.call(library))


def _multiprocessing(watcher: _NativeNetworkPatcher, module: Any) -> None:
    """Refuses every process that ``multiprocessing`` starts. The audit hook only sees the forked ones."""
    refuse = partial(watcher.guard.refuse, SideEffectKind.WRITE, "another process (multiprocessing)", _RECORDED)
    watcher.ask_before(module.BaseProcess, "start", lambda *_: refuse())


def _semaphores(watcher: _NativeNetworkPatcher, module: Any) -> None:
    """Makes the locks of ``multiprocessing`` as the start method ``fork`` does. With the other methods, the first lock starts a
    process that cleans up after it, and the guard would refuse that process even for a pool of threads."""
    plain = module.SemLock.__init__

    def make(*arguments: Any, ctx: Any) -> None:
        plain(*arguments, ctx=sys.modules["multiprocessing"].get_context("fork") if watcher.guard.is_up() else ctx)

    watcher.put(module.SemLock, "__init__", make)


_LIBRARIES: dict[str, Callable[[_NativeNetworkPatcher, Any], None]] = {
    "pycurl": _pycurl,
    "grpc": _grpc,
    "curl_cffi.curl": partial(_methods, "curl_cffi", "Curl", "perform"),
    "curl_cffi.aio": partial(_methods, "curl_cffi", "AsyncCurl", "add_handle"),
    "zmq": partial(_methods, "pyzmq", "Socket", "connect send"),
    "uvloop": partial(_methods, "uvloop", "Loop", _OF_A_LOOP),
    "multiprocessing.process": _multiprocessing,
    "multiprocessing.synchronize": _semaphores,
    **{name: partial(_driver, name) for name in ("psycopg2", "MySQLdb", "pyodbc", "oracledb", "cx_Oracle")},
}
