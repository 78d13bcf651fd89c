"""Calls web applications: recognises WSGI and ASGI applications by their parameters, finds the one that has a view and the view
that a request reaches, and interprets the response. ``asgi.py`` has the caller for ASGI."""

from __future__ import annotations

import gc
import html
import inspect
import io
import logging
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from types import FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Literal
from urllib.parse import parse_qs, unquote, unquote_to_bytes, urlsplit

from bothends.explorer.functions.callables import class_of, functions_in, is_users_function
from bothends.explorer.functions.django_requests import admitting, django_application, has_django
from bothends.explorer.functions.plain_caller import CheckerFunctionCaller, FunctionEntryWatcher
from bothends.explorer.functions.samples import SampleHttpRequest
from bothends.explorer.functions.sources import has_class
from bothends.explorer.loops.code import Rejected, UnreachedCodeReason
from bothends.explorer.world.outside import shown
from bothends.explorer.world.workers import defined_at
from bothends.testing.guard import SourceLocation, is_user_file

_DIFFERS = "after an error, a response that differs from the usual response is treated as a refusal"
_BODY_MAX = 200_000
_MARKUP = re.compile(r"<(script|style|title|nav)[\s>].*?(</\1>|\Z)|<[^<>]*>", re.DOTALL | re.IGNORECASE)
_MAIN = re.compile(r"<h1|<\w+ [^<>]*\b(alert|error|flash)", re.IGNORECASE)
_LABEL_END = re.compile(r"(</\w+>)?:? ?</(th|dt|label)>|</\w+>:")
"""Matches the end of a label. With a colon in its place, a secret after it is recognised and hidden."""
_WORD = re.compile(r"(?<![\w-])[^\W\d]{1,19}(?![\w-])")
_ANNOUNCERS = ("django.core.signals", "flask.signals")
"""Modules of frameworks that answer an error with status 500, and send it as ``got_request_exception``."""
_CREDENTIALS = "add a header with credentials to the request, such as Cookie:session=... or Authorization:Bearer ..."
_PARTS_MAX = 200_000
"""Largest number of objects that are looked at behind one application."""
_CANDIDATES_MAX = 20
_ENDS = (ModuleType, type, FrameType, logging.Logger)
"""The types at which the search through an application's objects stops, since they lead to the whole process."""


@dataclass(slots=True)
class CheckedAppHttpResponse:
    """The parts of an application's HTTP response that the check looks at."""

    status: int = 500
    location: str = ""
    cookies: tuple[int, ...] = ()
    """The lengths of the cookies that it sets. One of them may carry a message for the next page."""
    body: bytes = b""
    errors: list[BaseException] = field(default_factory=list)
    """The exceptions that the framework caught while it handled the request."""
    faults_before: int = 0
    """How many faults the run had had when the request came."""

    def begin(self, status: int, headers: Sequence[tuple[str, str]]) -> None:
        self.status = status
        self.location = next((value for name, value in headers if name.lower() == "location"), "")
        self.cookies = tuple(len(value) for name, value in headers if name.lower() == "set-cookie")

    def add(self, body: bytes) -> None:
        self.body += body[: _BODY_MAX - len(self.body)]

    def text(self, *, whole: bool = False) -> str:
        """Returns the body on one line. Of a page, that is the text that a person would read, from its first alert or its main
        heading on, unless ``whole``."""
        text = " ".join(self.body.decode(errors="replace").split())  # first, so that no pattern meets a long run of spaces
        if text.startswith("<"):
            start = None if whole else _MAIN.search(text)
            text = html.unescape(_MARKUP.sub(" ", _LABEL_END.sub(":", text[start.start() if start else 0 :])))
        return " ".join(text.split())

    @property
    def outline(self) -> tuple[object, ...]:
        """The parts by which two answers are compared, without ids and tokens. Status 201 or 202 says by itself that the work
        is done, whatever the body has."""
        words = () if self.status in (201, 202) else tuple(_WORD.findall(self.text(whole=True)))
        return self.status, tuple(_WORD.findall(self.location)), self.cookies, words


class WebAppCaller(CheckerFunctionCaller):
    """Base class of the callers that send sample requests to a web application. ``code`` is the check's target: ``app`` itself,
    or one of its views."""

    noun = "request"

    def __init__(self, code: Any, samples: list[object], app: Any) -> None:
        super().__init__(code, samples, "app" if code is app and not inspect.isfunction(app) else "")
        self.app = app
        self.reached: dict[Any, None] = {}
        """The views to which the requests have led, if the framework reports that."""
        self._redirect = ""
        self._usual: dict[int, set[tuple[object, ...]]] = {}
        """The outlines of each sample request's answers in undisturbed runs."""
        parts = [] if app is django_application else list(parts_of(app).values())
        self.is_django = not parts or any(has_class(part, "django.core.handlers.base", "BaseHandler") for part in parts)
        self._roots = [root for part in parts for root in _roots_in(part)]
        if self.is_django:
            from django.urls import get_resolver

            get_resolver().url_patterns  # noqa: B018  (imports the views, whose memory must be known from the start)
            self._roots.append(sys.modules.get(str(get_resolver().urlconf_name)))
        elif any(isinstance(sample, SampleHttpRequest) and sample.user for sample in samples):
            self.notes.append(f"--user is for Django; {_CREDENTIALS}")

    @cached_property
    def written(self) -> Any:
        if self.function is self.app:
            return self.app
        function = super().written
        held = [] if inspect.isroutine(function) or inspect.isclass(function) else functions_in(function)  # Litestar's handlers
        return inspect.unwrap(held[0]) if held else function

    @property
    def where(self) -> SourceLocation | None:
        views = map(_written_view, self.reached if self.function is self.app else ())
        return next(filter(None, map(defined_at, filter(is_users_function, views))), None) or super().where

    @property
    def modules(self) -> list[str]:
        names = [root.__name__ if inspect.ismodule(root) else getattr(root, "__module__", "") for root in self._roots]
        return [*super().modules, *(name for name in dict.fromkeys(names) if _is_users_module(name))]

    @cached_property
    def entry(self) -> FunctionEntryWatcher:
        return FunctionEntryWatcher(None if self.function is self.app else self.written)

    def roots(self) -> list[object]:
        return self._roots

    def obstacle(self, *, has_failed: bool) -> UnreachedCodeReason | None:
        if has_failed:
            return None
        if self.function is self.app:  # only Django always tells which view it has reached
            is_turned_away = self.is_django and self._redirect and not self.reached
            return self._never_reach("a view") if is_turned_away else None
        views = [*map(_written_view, self.reached)]
        names = [getattr(view, "__qualname__", "<") for view in views]
        targets = (self.written, self.function, class_of(self.function))
        is_other = not any(target in (*views, *self.reached) for target in targets)
        if views and is_other and not any("<" in name or name == self.name for name in names):
            if self.entry.is_awaited or inspect.isclass(self.written):
                reason = f"the requests lead to {', '.join(names)}, not to {self.name}"
                return UnreachedCodeReason(reason, "correct the name or the path")
        elif self.entry.is_awaited and not (views and inspect.isclass(self.written)):
            return self._never_reach(self.name)
        return None

    def _never_reach(self, view: str) -> UnreachedCodeReason:
        return UnreachedCodeReason(f"the requests never reach {view}{self._redirect}", f"correct the path, or {self._login}")

    @property
    def _login(self) -> str:
        return "name a user with --user" if self.is_django else _CREDENTIALS

    def headers_of(self, request: SampleHttpRequest) -> dict[str, str]:
        """Returns the request's own headers, and those that a browser adds when it submits a form of the same site."""
        host = request.headers.get("host", "testserver" if self.is_django else "localhost")
        browser = {"user-agent": "Mozilla/5.0", "referer": f"https://{host}/"}
        browser |= {} if request.verb == "GET" else {"origin": f"https://{host}"}
        return {"host": host, "content-length": str(len(request.body)), **browser, **request.headers}

    @contextmanager
    def answering(self, request: SampleHttpRequest) -> Iterator[CheckedAppHttpResponse]:
        """Surrounds one request, and yields a response object to fill in. Afterwards it raises the application's error, or
        Rejected, unless the request succeeded."""
        recording = self.recording()
        response = CheckedAppHttpResponse(faults_before=len(recording.applied))

        def note_error(*_: object, **__: object) -> None:
            response.errors.extend(filter(None, [sys.exception()]))

        with ExitStack() as stack:
            for signals in filter(None, map(sys.modules.get, _ANNOUNCERS)):
                if getattr(signals, "signals_available", True):  # an old Flask without blinker has none
                    signals.got_request_exception.connect(note_error)
                    stack.callback(signals.got_request_exception.disconnect, note_error)
            if self.is_django:
                stack.enter_context(admitting(request.user, self.reached.setdefault))
            yield response
        if response.status >= 500 and response.errors:
            raise response.errors[-1]
        if response.status >= 400:
            raise Rejected(response.status, shown("", response.text()))
        if self._shows_error(request, response):
            recording.note("differs", "the answer differs")
            told = shown("path", response.location) or shown("", response.text())
            if not any(note.startswith(_DIFFERS) for note in self.notes):
                self.notes.append(f"{_DIFFERS}, such as status {response.status} {told}")
            raise Rejected(response.status, f"unlike the usual answer: {told}")
        if type(recording.plan) is dict and not recording.plan and not recording.is_moot:
            self._usual.setdefault(id(request), set()).add(response.outline)
        if self._leads_to_login(request, response):
            raise Rejected(response.status, f"to the login page; {self._login}")
        self._redirect = f", and are redirected to {response.location}" if response.location else ""

    def is_success(self, request: SampleHttpRequest, response: CheckedAppHttpResponse) -> bool:
        return (
            response.status < 400 and not self._leads_to_login(request, response) and not self._shows_error(request, response)
        )

    def _shows_error(self, request: SampleHttpRequest, response: CheckedAppHttpResponse) -> bool:
        """Returns whether the request has met an injected error, and its answer differs in a part that all undisturbed answers
        share. A form view tells of an error in that way, with status 200 or a redirect."""
        recording = self.recording()
        if not any(recording.plan[b.number].is_error for b in recording.applied[response.faults_before :]):
            return False
        parts = zip(response.outline, *self._usual.get(id(request), ()), strict=True)
        return any(len(set(usual)) == 1 and part not in usual for part, *usual in parts)

    def _leads_to_login(self, request: SampleHttpRequest, response: CheckedAppHttpResponse) -> bool:
        """Returns whether ``response`` redirects to a login page.

        Such a redirect has the request's path in its ``next`` parameter. So may a redirect that a view makes after its work, so
        that only counts if the view was not entered.
        """
        if self.is_django and response.location.startswith(f"{sys.modules['django.conf'].settings.LOGIN_URL}?"):
            return True
        if self.function is not self.app and not self.entry.is_awaited:
            return False
        returns = parse_qs(response.location.partition("?")[2]).get("next", ())
        return unquote(request.path.partition("?")[0]) in (unquote(urlsplit(url).path) for url in returns)


def _written_view(view: Any) -> Any:
    return inspect.unwrap(getattr(view, "view_class", None) or getattr(view, "cls", view))


def _is_users_module(name: object) -> bool:
    return isinstance(name, str) and is_user_file(getattr(sys.modules.get(name), "__file__", None) or "<")


def _roots_in(part: Any) -> list[object]:
    """Returns the objects in one ``part`` of a web application that hold the user's data, and are reset after a crash. What the
    framework builds for itself is left out."""
    if has_class(part, "starlette.applications", "Starlette"):
        return [getattr(part, "dependency_overrides", None), vars(part.state)["_state"]]
    is_own = is_users_function(part) or (callable(part) and _is_users_module(type(part).__module__))
    return [part] if is_own or (issubclass(type(part), type) and _is_users_module(part.__module__)) else []


class WsgiCaller(WebAppCaller):
    """Sends sample requests to a WSGI application, as its server would."""

    def __init__(self, code: Any, samples: list[object], app: Any) -> None:
        super().__init__(code, samples, app)
        self.late_remedy = (
            "do the work and commit before `return`: code that runs when the response is closed runs after the response is sent"
        )

    @property
    def is_async(self) -> bool:
        return False

    def send(self, sample: SampleHttpRequest, acknowledge: Callable[[], None]) -> None:
        with self.answering(sample) as response, ExitStack() as stack:

            def start_response(status: str, headers: list[tuple[str, str]], *_: object, **__: object) -> object:
                response.begin(int(status[:3]), headers)
                return response.add

            if self.is_django:  # the next request may come to another thread
                stack.callback(sys.modules["django.db"].connections.close_all)
            body = self.app(self._environ(sample), start_response)
            if hasattr(body, "close"):
                stack.callback(body.close)
            for part in body:  # a generator's code runs only now
                response.add(part)
            if self.is_success(sample, response):
                acknowledge()

    def _environ(self, request: SampleHttpRequest) -> dict[str, Any]:
        path, _, query = request.path.partition("?")
        headers = {name.upper().replace("-", "_"): _as_latin(value) for name, value in self.headers_of(request).items()}
        return {
            "REQUEST_METHOD": request.verb,
            "SCRIPT_NAME": "",
            "PATH_INFO": unquote_to_bytes(path).decode("latin-1"),
            "QUERY_STRING": _as_latin(query),
            "CONTENT_TYPE": headers.pop("CONTENT_TYPE"),
            "CONTENT_LENGTH": headers.pop("CONTENT_LENGTH"),
            "SERVER_NAME": headers["HOST"].partition(":")[0],
            "SERVER_PORT": "443",
            "SERVER_PROTOCOL": "HTTP/1.1",
            "REMOTE_ADDR": "127.0.0.1",
            **{f"HTTP_{name}": value for name, value in headers.items()},
            "wsgi.version": (1, 0),
            "wsgi.url_scheme": "https",
            "wsgi.input": io.BytesIO(request.body),
            "wsgi.errors": io.StringIO(),
            "wsgi.multithread": True,
            "wsgi.multiprocess": True,
            "wsgi.run_once": False,
        }


def _as_latin(text: str) -> str:
    """Returns the UTF-8 bytes of ``text`` as a Latin-1 string, which is how WSGI passes them."""
    return text.encode().decode("latin-1")


def protocol_of(value: object) -> Literal["wsgi", "asgi"] | None:
    """Returns whether ``value`` is a WSGI or an ASGI application, judged by its parameter names, or None if it is neither."""
    cls = type(value)
    function = value if cls in (FunctionType, MethodType) else inspect.getattr_static(cls, "__call__", None)
    if inspect.ismemberdescriptor(function):  # each instance chooses its own
        function = getattr(value, "__call__", None)  # noqa: B004
    if not inspect.isfunction(function) and not inspect.ismethod(function):
        return None
    code = getattr(inspect.unwrap(function), "__code__", function.__code__)
    names = [name.strip("_") for name in code.co_varnames[: code.co_argcount] if name != "self"]
    if len(names) == 3 and len({"scope", "receive", "send"}.intersection(names)) > 1:  # a view may well have one of them
        return "asgi"
    is_wsgi = len(names) == 2 and (names[0] == "environ" or names[1] == "start_response" or names == ["env", "start"])
    return "wsgi" if is_wsgi else None


def parts_of(application: object) -> dict[int, Any]:
    """Returns the objects that an application holds, such as inner applications and views, by id and the nearest first."""
    parts = {id(application): application}
    waiting = deque([application])
    while waiting and len(parts) < _PARTS_MAX:
        for part in _held_by(waiting.popleft()):
            if id(part) not in parts and gc.is_tracked(part):
                parts[id(part)] = part
                waiting.append(part)
    return parts


def _held_by(value: Any) -> Iterable[object]:
    if type(value) is not FunctionType:
        return () if issubclass(type(value), _ENDS) else gc.get_referents(value)
    names = value.__code__.co_names if is_users_function(value) and protocol_of(value) else ()
    return [value.__closure__, value.__defaults__, vars(value), *map(value.__globals__.get, names)]


def application_of(views: Sequence[object]) -> Any:
    """Returns an application that has one of ``views``, with its middleware, or None."""
    starlette = getattr(sys.modules.get("starlette.applications"), "Starlette", None)
    if starlette is not None:  # a mounted application takes paths without its prefix
        applications = (instance for instance in gc.get_objects() if issubclass(type(instance), starlette))
        for candidate in applications:
            if any(_has_route(candidate, view) for view in views):
                return candidate
    modules = [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]
    variables = [value for names in modules if is_user_file(names.get("__file__") or "<") for value in names.values()]
    if (application := _outermost(filter(protocol_of, variables), views)) is not None:
        return application
    if has_django():
        return django_application
    objects = [item for item in gc.get_objects() if callable(item) and type(item) not in (FunctionType, MethodType)]
    classes = {cls for cls, instance in {type(instance): instance for instance in objects}.items() if protocol_of(instance)}
    return _outermost((instance for instance in reversed(objects) if type(instance) in classes), views)


def is_view(code: object) -> bool:
    """Returns whether an application is known to have ``code`` as a view. Django's are not known."""
    return inspect.isfunction(code) and application_of([code]) not in (None, django_application)


def _has_route(router: Any, view: object) -> bool:
    inner = getattr(router, "original_router", router)  # FastAPI's record of include_router
    return any(getattr(route, "endpoint", None) is view or _has_route(route, view) for route in getattr(inner, "routes", ()))


def _outermost(applications: Iterable[object], views: Sequence[object]) -> object:
    candidates = list({id(application): application for application in applications}.values())[:_CANDIDATES_MAX]
    sizes = [
        (len(parts), application)
        for application in candidates
        if not (parts := parts_of(application)).keys().isdisjoint(map(id, views))
    ]
    return max(sizes, key=lambda pair: pair[0], default=(0, None))[1]
