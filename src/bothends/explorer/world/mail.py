"""Stands in for every SMTP server that ``smtplib`` talks to. Django's mail is sent there too, whatever its backend."""

from __future__ import annotations

import re
import smtplib
import socket
import ssl
from collections import deque
from email import policy
from email.parser import BytesHeaderParser
from typing import Any

from bothends.testing.patches import Put
from bothends.testing.stand_ins import RecordedExternalCall, make_call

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
