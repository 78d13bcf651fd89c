"""Stands in for what task queues, FastStream and Django send to other systems: tasks, messages, cache entries and mail.

Users cannot put ``recorded`` around these without changing their code. A library is only touched if it has been imported.

It also stands in for every SMTP server that ``smtplib`` talks to. Django's mail is sent there too, whatever its backend.
"""

from __future__ import annotations

import atexit
import platform
import re
import smtplib
import socket
import ssl
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from email import policy
from email.parser import BytesHeaderParser
from typing import Any
from weakref import WeakKeyDictionary

from bothends.explorer.world.queues import as_arguments, stand_in_for_queues
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.testing.guard import is_user_file
from bothends.testing.patches import Put, replacing
from bothends.testing.stand_ins import CommitDependentCallKind, DuplicateCallCountMode, RecordedExternalCall, make_call

_ADDRESS = re.compile(rb"<(.*?)>")
_END = b"\r\n.\r\n"
_REPLIES = {
    b"EHLO": (b"250-bothends", b"250-8BITMIME", b"250-SMTPUTF8", b"250-STARTTLS", b"250 AUTH PLAIN LOGIN XOAUTH2"),
    b"STARTTLS": (b"220 Ready",),
    b"AUTH": (b"235 Accepted",),
    b"DATA": (b"354 Go ahead",),
    b"QUIT": (b"221 Bye",),
}
_OK = b"250 OK"


def ask_platform() -> None:
    """Calls ``platform.processor()`` before the guard starts. It runs a program and caches the answer, which SDKs put into
    their requests."""
    platform.processor()


@contextmanager
def standing_in(recording: Callable[[], FaultInjectingRunRecorder]) -> Iterator[None]:
    with replacing() as put:
        answer_smtp(put)
        _drop_exit_functions(put, recording)
        put(platform, "_syscmd_file", lambda target, default="": default)  # ``architecture`` does without the program ``file``
        stand_in_for_queues(put, recording)
        if "faststream" in sys.modules:
            _faststream(put)
        if "django.conf" in sys.modules and sys.modules["django.conf"].settings.configured:
            _django_cache(put, recording)
            send_django_mail_by_smtp(put)
        yield


def _drop_exit_functions(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    """Makes ``atexit.register`` ignore the functions of the checked code. They would run after the check, on the real files."""
    original = atexit.register

    def register(function: Callable[..., object], /, *arguments: object, **options: object) -> object:
        if not (recording().running and is_user_file(sys._getframe(1).f_code.co_filename)):
            return original(function, *arguments, **options)
        recording().note("atexit", "leaves work for the end of the process")
        return function

    put(atexit, "register", register)


def _faststream(put: Put) -> None:
    async def publish(_: Any, command: Any, **options: Any) -> None:
        for body in command.batch_bodies:
            fields = body.model_dump() if hasattr(body, "model_dump") else body
            shown = as_arguments(fields if isinstance(fields, Mapping) else {"body": fields})
            name = f"publish to {command.destination}"
            make_call(RecordedExternalCall(name, None, shown, False, effect=DuplicateCallCountMode.ONCE))

    for module, name in (("broker.pub_base", "BrokerPublishMixin"), ("endpoint.publisher.usecase", "PublisherUsecase")):
        if owner := getattr(sys.modules.get(f"faststream._internal.{module}"), name, None):  # else the guard refuses it
            put(owner, "_basic_publish", publish)
            put(owner, "_basic_publish_batch", publish)


def _django_cache(put: Put, recording: Callable[[], FaultInjectingRunRecorder]) -> None:
    """Replaces each Django cache that is not a database table by a recorded in-memory cache, which is empty at the start of a
    run and survives crashes."""
    from django.core.cache import CacheHandler
    from django.core.cache.backends.locmem import LocMemCache

    class RecordedDjangoCache(LocMemCache):
        def __init__(self, alias: str) -> None:
            super().__init__("bothends-check", {})
            vars(self).update(_cache=OrderedDict(), _expire_info={})  # else all caches of one name share them
            self._name = "cache" if alias == "default" else f"cache {alias}"
            self._markers: set[str] = set()
            """The keys that were set with ``add``, which are locks or markers. Their consequences are compared, but not the
            keys themselves."""

    def recorded(verb: str, effect: DuplicateCallCountMode) -> Callable[..., Any]:
        def method(cache: RecordedDjangoCache, key: str, *arguments: Any, **options: Any) -> Any:
            if verb == "add":
                cache._markers.add(key)
            is_marker = key in cache._markers
            values = {"key": key} | ({"value": arguments[0]} if verb == "set" and arguments else {})
            return make_call(
                RecordedExternalCall(
                    f"{cache._name}.{verb}",
                    None,
                    as_arguments(values),
                    verb == "get",
                    effect=DuplicateCallCountMode.NONE if is_marker else effect,
                    target=f"{cache._name} {key}" if effect is DuplicateCallCountMode.LAST else "",
                    role=CommitDependentCallKind.EVICTION if verb == "delete" and not is_marker else None,
                ),
                lambda: getattr(LocMemCache, verb)(cache, key, *arguments, **options),
            )

        return method

    for verb, effect in (
        ("get", DuplicateCallCountMode.NONE),
        ("add", DuplicateCallCountMode.NONE),
        ("set", DuplicateCallCountMode.LAST),
        ("delete", DuplicateCallCountMode.LAST),
        ("incr", DuplicateCallCountMode.NONE),
    ):
        setattr(RecordedDjangoCache, verb, recorded(verb, effect))
    caches: WeakKeyDictionary[FaultInjectingRunRecorder, dict[str, RecordedDjangoCache]] = WeakKeyDictionary()
    original = CacheHandler.__getitem__

    def cache_of(handler: Any, alias: str) -> Any:
        if handler.settings.get(alias, {"BACKEND": "DatabaseCache"})["BACKEND"].endswith("DatabaseCache"):
            return original(handler, alias)
        return caches.setdefault(recording(), {}).setdefault(alias, RecordedDjangoCache(alias))

    put(CacheHandler, "__getitem__", cache_of)


class _FakeSmtpSession:
    """A fake SMTP server session that accepts every command. For ``smtplib`` it is both the socket and the file from which
    replies are read."""

    def __init__(self) -> None:
        self._sent = bytearray()
        self._replies = deque([b"220 bothends"])
        self._recipients: list[str] = []
        self._is_in_data = False

    def sendall(self, data: bytes) -> None:
        self._sent += data

    def makefile(self, *_: object) -> _FakeSmtpSession:
        return self

    def readline(self, _: int = -1) -> bytes:
        """Returns the next SMTP reply. What was sent is processed only now, because this is where ``smtplib`` expects
        connection errors."""
        if not self._replies and self._is_in_data:
            self._deliver(self._take(_END))
        elif not self._replies:
            self._handle_command(self._take(b"\r\n"))
        return self._replies.popleft() + b"\r\n"

    def _take(self, end: bytes) -> bytes:
        taken, _, self._sent = self._sent.partition(end)
        return bytes(taken)

    def _handle_command(self, command: bytes) -> None:
        verb = command.partition(b" ")[0].upper()
        if verb == b"MAIL":
            self._recipients = []
        elif verb == b"RCPT":
            self._recipients += [address.decode(errors="replace") for address in _ADDRESS.findall(command)[:1]]
        self._is_in_data = verb == b"DATA"
        self._replies += _REPLIES.get(verb, (_OK,))

    def _deliver(self, message: bytes) -> None:
        self._is_in_data = False
        subject = str(BytesHeaderParser(policy=policy.default).parsebytes(message).get("subject", ""))
        make_call(RecordedExternalCall("send_mail", None, (("to", repr(self._recipients)), ("subject", repr(subject))), False))
        self._replies.append(_OK)

    def close(self) -> None:
        self._sent.clear()

    def settimeout(self, timeout: float | None) -> None:
        """Ignores the timeout, since the fake SMTP session never blocks."""


def answer_smtp(put: Put) -> None:
    wrap_socket = ssl.SSLContext.wrap_socket

    def wrap(context: ssl.SSLContext, sock: Any, *arguments: Any, **options: Any) -> object:
        return sock if isinstance(sock, _FakeSmtpSession) else wrap_socket(context, sock, *arguments, **options)

    put(smtplib.SMTP, "_get_socket", lambda *_: _FakeSmtpSession())
    put(ssl.SSLContext, "wrap_socket", wrap)
    put(socket, "getfqdn", lambda name="": name or f"{socket.gethostname()}.localdomain")  # else each client asks the DNS


def send_django_mail_by_smtp(put: Put) -> None:
    from django.core import mail
    from django.core.mail.backends.smtp import EmailBackend

    def connect(fail_silently: bool = False, **_: object) -> EmailBackend:
        """Returns an SMTP backend for Django's mail. It has an alias, so that Django 6.1 reads none of the older settings,
        which ``MAILERS`` forbids."""
        return EmailBackend(
            alias="default", host="localhost", username="", use_tls=False, use_ssl=False, fail_silently=fail_silently
        )

    put(mail, "get_connection", lambda backend=None, *arguments, **options: connect(*arguments, **options))
    if (mailers := getattr(mail, "mailers", None)) is not None:
        put(mailers, "create_connection", lambda alias, _deprecated_kwargs=None: connect(**(_deprecated_kwargs or {})))
