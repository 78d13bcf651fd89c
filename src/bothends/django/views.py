"""Makes Django views safe to retry with an ``Idempotency-Key`` header."""

from __future__ import annotations

import inspect
import json
from collections.abc import Callable
from datetime import timedelta
from functools import partial, wraps
from hashlib import sha256
from typing import Any, cast

from asgiref.sync import iscoroutinefunction
from django.core.exceptions import PermissionDenied, RequestDataTooBig, SynchronousOnlyOperation
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponseBase, RawPostDataException
from django.utils.asyncio import async_unsafe

from bothends.django.conf import configured, project_service
from bothends.django.exchange import query_of, response_of
from bothends.endpoints import calls
from bothends.endpoints.calls import KEY, Caller, IdempotentRequest, IdempotentRequestRefused, ReplayableResponse
from bothends.errors import ConfigError, HandlerEndedTransaction

__all__ = ["idempotent"]

_RUNNING = "_bothends_idempotent"
_ASYNC = "Django has no async transactions, so idempotent() cannot wrap an async view or stream; write it with `def`"


def idempotent[View: Callable[..., Any]](
    *,
    caller: Callable[[Any], Caller] | None = None,
    required: bool = True,
    keep: timedelta | None = None,
    request_max_bytes: int = calls.REQUEST_MAX,
) -> Callable[[View], View]:
    """Decorates a Django view, so that its changes commit together with its response, and a retry gets that response.

    A status below 400 is stored and replayed. Any other status or an exception rolls back, so that a retry runs again.
    GET, HEAD and OPTIONS pass through. Put it below the decorators that check permissions: what is inside does not run for
    a replay. For a class, use ``method_decorator(idempotent(), name="post")``.

    Args:
        caller: Gets the request, and returns the id of the authenticated client. Each client has its own keys. The default is
            ``request.user.pk``, and an anonymous user gets 403.
        required: Whether a request without the header gets 400. If not, such a request runs each time.
        keep: The minimum time for which a key is recognised. By default, keys never expire.
        request_max_bytes: A larger request body gets 413.

    Raises:
        ConfigError: For an ``async`` view, at a second use in one request, and if ``caller`` returns no id.
    """

    def decorate(view: View) -> View:
        if isinstance(view, type):
            raise ConfigError(f'{view.__name__} is a class: decorate it with method_decorator(idempotent(), name="post")')
        if iscoroutinefunction(view):
            raise ConfigError(_ASYNC)

        @wraps(view)
        def once(request: HttpRequest, /, *arguments: Any, **named: Any) -> Any:
            if not hasattr(request, "META"):
                raise ConfigError("idempotent() did not get a request: on a method, write @method_decorator(idempotent())")
            if request.method in calls.SAFE_METHODS:
                return view(request, *arguments, **named)
            _refuse_event_loop()
            try:
                call = calls.call(
                    project_service().inbox,
                    caller=(caller or _user_id)(request),
                    method=str(request.method),
                    path=request.path,
                    keys=[request.headers[KEY]] if KEY in request.headers else [],
                    fingerprint=_fingerprint(request, request_max_bytes),
                    required=required,
                    keep=keep,
                )
                return _run(request, call, partial(view, request, *arguments, **named))
            except IdempotentRequestRefused as refused:
                return response_of(calls.problem(refused))

        return cast("View", once)

    return decorate


def _refuse_event_loop() -> None:
    """Raises ConfigError where Django would refuse a query. The ``dispatch`` method of an async class-based view is an ordinary
    function, but it is called in the event loop."""
    try:
        async_unsafe(lambda: None)()
    except SynchronousOnlyOperation as error:
        raise ConfigError(_ASYNC) from error


def _user_id(request: HttpRequest) -> Any:
    if not hasattr(request, "user"):
        raise ConfigError("the request has no user: add AuthenticationMiddleware, or give idempotent() a caller=")
    if not request.user.is_authenticated:
        raise PermissionDenied("Sign in first: an Idempotency-Key belongs to one user.")
    return request.user.pk


def _fingerprint(request: HttpRequest, limit: int) -> list[str]:
    length = str(request.META.get("CONTENT_LENGTH", ""))
    if length.isdecimal() and int(length) > limit:
        raise calls.request_too_large(limit)
    try:
        body = request.body
        size = len(body)
    except RequestDataTooBig as error:
        raise IdempotentRequestRefused(413, "Send a smaller body.") from error
    except RawPostDataException:
        if request.content_type != "multipart/form-data" or not (request.POST or request.FILES):
            raise
        body, size = _parsed_form(request)
    if size > limit:
        raise calls.request_too_large(limit)
    return calls.fingerprint(query_of(request), request.META.get("CONTENT_TYPE", ""), body)


def _parsed_form(request: HttpRequest) -> tuple[bytes, int]:
    """Returns a parsed multipart form as bytes to fingerprint, and its size. Django does not keep the raw body of a multipart
    form that its CSRF check has read."""
    parts: list[object] = list(request.POST.lists())
    size = sum(len(value.encode()) for _, values in request.POST.lists() for value in values)
    for name, files in request.FILES.lists():
        for file in files:
            digest = sha256()
            for chunk in file.chunks():
                digest.update(chunk)
                size += len(chunk)
            file.seek(0)
            parts.append([name, file.name, file.content_type, digest.hexdigest()])
    return json.dumps(parts).encode(), size


def _run(request: HttpRequest, call: IdempotentRequest, view: Callable[[], Any]) -> HttpResponseBase:
    if getattr(request, _RUNNING, False):
        raise ConfigError("this request already has a transaction: use idempotent() once for each view")
    alias = configured().alias
    setattr(request, _RUNNING, True)
    try:
        with transaction.atomic(alias):
            if (stored := call.claim(connections[alias])) is not None:
                return response_of(calls.replayed(stored))
            response = _rendered(view())
            if response.status_code >= 400:
                transaction.set_rollback(True, alias)
                return response
            answer = _answer(response)
            if transaction.get_rollback(alias):
                raise HandlerEndedTransaction(
                    f"{request.path} has answered {response.status_code}, but its transaction must roll back, so nothing was "
                    f"saved; answer with a status of 400 or more, or catch database errors outside an atomic() of their own"
                )
            call.store(connections[alias], calls.stored(answer))
            return response
    finally:
        setattr(request, _RUNNING, False)


def _rendered(response: Any) -> HttpResponseBase:
    if inspect.iscoroutine(response):  # from the `dispatch` of a class with async methods
        response.close()
        raise ConfigError(_ASYNC)
    if callable(getattr(response, "render", None)):
        response = response.render()
    if not isinstance(response, HttpResponseBase):
        raise ConfigError(f"an idempotent view has returned a {type(response).__name__}; return an HttpResponse")
    return response


def _answer(response: Any) -> ReplayableResponse:
    """Reads the whole response. A stream is read here, within the transaction, and is then sent from memory."""
    if getattr(response, "is_async", False):
        raise ConfigError(_ASYNC)
    body = bytearray()
    for chunk in response:
        body += chunk
        if len(body) > calls.RESPONSE_MAX:
            raise calls.response_too_large()
    if response.streaming:
        response.streaming_content = [bytes(body)]
    headers = [(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in response.items()]
    return ReplayableResponse(int(response.status_code), headers, bytes(body))
