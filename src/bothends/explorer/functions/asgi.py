"""Sends sample requests to an ASGI application, as its server would, after the start of its lifespan."""

from __future__ import annotations

import asyncio
import os
import subprocess
import types
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator, Sequence
from contextlib import contextmanager
from typing import Any
from urllib.parse import unquote

from bothends.explorer.functions.samples import SampleHttpRequest
from bothends.explorer.functions.web import WebAppCaller
from bothends.testing.patches import replacing

_VERSION = {"version": "3.0", "spec_version": "2.4"}
_PARKED = sentinel("_PARKED")
_Command = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]


class AsgiCaller(WebAppCaller):
    def __init__(self, code: Any, samples: list[object], app: Any) -> None:
        super().__init__(code, samples, app)
        self._state: dict[str, Any] | None = None
        """The state that the application's lifespan has set up for the current simulated process."""
        self._lifespans: list[AsyncIterator[dict[str, Any]]] = []
        """The lifespans that were started. They are kept, since garbage-collecting one would run its shutdown in the middle of
        a later run."""
        self.late_remedy = (
            "do the work and commit before `return`: a background task, and a dependency's code after `yield`, run later"
        )

    @property
    def is_async(self) -> bool:
        return True

    def forget(self) -> None:
        self._state = None

    async def send(self, sample: SampleHttpRequest, acknowledge: Callable[[], None]) -> None:
        path, _, query = sample.path.partition("?")
        scope: dict[str, Any] = {
            "type": "http",
            "asgi": dict(_VERSION),
            "http_version": "1.1",
            "method": sample.verb,
            "scheme": "https",
            "path": unquote(path),
            "raw_path": path.encode(),
            "query_string": query.encode(),
            "root_path": "",
            "headers": [(name.encode(), value.encode()) for name, value in self.headers_of(sample).items()],
            "client": ("127.0.0.1", 1),
            "server": ("localhost", 443),
            "state": dict(await self._started()),
        }
        inbox: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        inbox.put_nowait({"type": "http.request", "body": sample.body})
        with self.answering(sample) as response:

            async def send(part: dict[str, Any]) -> None:
                if part["type"] == "http.response.start":
                    headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in part.get("headers", ())]
                    response.begin(part["status"], headers)
                elif part["type"] == "http.response.body":
                    response.add(part.get("body", b""))
                    if not part.get("more_body") and self.is_success(sample, response):
                        acknowledge()

            try:
                await self.app(scope, inbox.get, send)
            finally:
                if "endpoint" in scope:
                    self.reached[scope["endpoint"]] = None

    async def _started(self) -> dict[str, Any]:
        """Starts the application's lifespan once per simulated process, and returns its state. Tasks that it starts, such as
        pollers, are cancelled."""
        if self._state is None:
            before = asyncio.all_tasks()
            self._lifespans.append(_lifespan(self.app))
            with self.unrecorded(), without_programs(self.notes):
                self._state = await anext(self._lifespans[-1])
                started = asyncio.all_tasks() - before
                for task in started:
                    task.cancel()
                await asyncio.gather(*started, return_exceptions=True)
        return self._state


async def _lifespan(app: Callable[..., Coroutine[Any, Any, None]]) -> AsyncIterator[dict[str, Any]]:
    """Runs the startup of an ASGI lifespan, and yields its state. The application then waits for shutdown outside of any task,
    since a task would outlive its call. The event loop closes this generator in the end."""
    state: dict[str, Any] = {}
    sent: list[dict[str, Any]] = []
    has_asked = False

    async def receive() -> dict[str, Any]:
        nonlocal has_asked
        if has_asked:
            await _park()
        has_asked = True
        return {"type": "lifespan.startup"}

    async def send(part: dict[str, Any]) -> None:
        sent.append(part)

    steps = app({"type": "lifespan", "asgi": dict(_VERSION), "state": state}, receive, send)
    try:
        try:
            await _until_parked(steps)
        except Exception:
            # An application without a lifespan raises before it asks for a message. That is no failure.
            if has_asked:
                raise
        if failed := [part for part in sent if part["type"] == "lifespan.startup.failed"]:
            raise RuntimeError(f"the application does not start: {failed[0].get('message', '')}")
        yield state
    finally:
        steps.close()


@types.coroutine
def _park() -> Generator[object]:
    yield _PARKED


@types.coroutine
def _until_parked(steps: Coroutine[Any, Any, None]) -> Generator[object]:
    """Drives the coroutine ``steps`` until it ends, or until it awaits ``_park``, where it is left suspended."""
    try:
        awaited = steps.send(None)
        while awaited is not _PARKED:
            try:
                yield awaited
            except BaseException as error:
                awaited = steps.throw(error)
            else:
                awaited = steps.send(None)
    except StopIteration:
        return


@contextmanager
def without_programs(notes: list[str]) -> Iterator[None]:
    """Within the block, ``subprocess.run`` and ``call`` start nothing and succeed without output. ``notes`` names each program
    once. The check's copy of the database has their work already.

    This leaves out the programs that an application runs when it starts, such as its migrations.
    """

    def call(args: _Command, *_: object, **__: object) -> int:
        words = str(args).split() if isinstance(args, str | os.PathLike) else args
        program = os.path.basename(str(words[0])) if words else ""  # its arguments may be secret
        note = f"the application runs {program} when it starts, and the check assumes that this program succeeds without output"
        if note not in notes:
            notes.append(note)
        return 0

    def run(args: _Command, *_: object, **options: object) -> subprocess.CompletedProcess[str | bytes]:
        is_text = any(options.get(name) for name in ("text", "universal_newlines", "encoding", "errors"))
        output = "" if is_text else b""
        return subprocess.CompletedProcess(args, call(args), output, output)

    with replacing() as put:
        put(subprocess, "run", _while_in_place(run))
        put(subprocess, "call", _while_in_place(call))
        yield


def _while_in_place(stand_in: Callable[..., object]) -> Callable[..., object]:
    """Returns a function that calls ``stand_in`` only while it is installed in ``subprocess``. A module that is imported during
    start-up keeps that function, which must later behave like the real one."""

    def choose(*arguments: object, **options: object) -> object:
        current = getattr(subprocess, stand_in.__name__)
        return (stand_in if current is choose else current)(*arguments, **options)

    return choose
