"""Posts alerts to one address, in order, and keeps those that did not arrive for the next try."""

from __future__ import annotations

import base64
import json
from collections import deque
from collections.abc import Callable
from http.client import HTTPException
from typing import Any
from urllib.parse import unquote, urlsplit
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request

from bothends.errors import ConfigError
from bothends.telemetry import logs

WAITING_MAX = 1_000
_AT_ONCE = 10
_TIMEOUT_S = 5.0
_PAUSES_S = (0.0, 1.0, 3.0)
_NEVER_TAKEN = (400, 413, 422)
"""HTTP statuses that reject one particular alert. That alert is dropped, so that it does not block later ones."""
_log = logs.get("alerts")


class AlertWebhookSender:
    """Queues alerts and posts them to one webhook URL, in order. The URL's path is often a secret, so errors and the log name
    only the host."""

    def __init__(self, url: str) -> None:
        try:
            parts = urlsplit(url)
            usable = parts.scheme in ("http", "https") and (parts.hostname or "").encode("idna") and parts.port != 0
        except ValueError:
            usable = False
        if not usable or not all("!" <= letter <= "~" for letter in url):
            raise ConfigError("alert_webhook_url is not a URL; write https://host/path, in ASCII and without spaces")
        user, _, self._host = parts.netloc.rpartition("@")
        self._url = parts._replace(netloc=self._host).geturl()
        self._headers = {"Content-Type": "application/json"}
        if user:
            self._headers["Authorization"] = f"Basic {base64.b64encode(unquote(user).encode()).decode()}"
        self._opener = OpenerDirector()  # without redirects, which would turn the POST into a GET
        for handler in (ProxyHandler(), HTTPHandler(), HTTPSHandler()):
            self._opener.add_handler(handler)
        self.waiting: deque[dict[str, Any]] = deque()

    def add(self, alert: dict[str, Any]) -> None:
        if len(self.waiting) >= WAITING_MAX:
            _log.error("alert_dropped", id=self.waiting.popleft()["id"], host=self._host, why="too many wait")
        self.waiting.append(alert)

    def send(self, stopped: Callable[[float], bool]) -> None:
        """Sends up to ten alerts, with three tries each. ``stopped(seconds)`` pauses, and returns True to give up."""
        for _ in range(min(_AT_ONCE, len(self.waiting))):
            for pause_s in _PAUSES_S:
                if stopped(pause_s):
                    return
                if not (failure := self._post(self.waiting[0])):
                    self.waiting.popleft()
                    break
            else:
                _log.error(
                    "alert_not_sent", host=self._host, why=failure, waiting=len(self.waiting), effect="it is tried again"
                )
                return

    def _post(self, alert: dict[str, Any]) -> str:
        """Posts one alert. Returns the reason why it must be sent again, or "" if it was accepted or dropped."""
        try:
            with self._opener.open(Request(self._url, json.dumps(alert).encode(), self._headers), timeout=_TIMEOUT_S) as answer:
                status = answer.status
        except (OSError, HTTPException) as error:
            return f"{type(error).__name__}: {error}"
        if status in _NEVER_TAKEN:
            _log.error("alert_dropped", id=alert["id"], host=self._host, why=f"status {status}")
            return ""
        return "" if 200 <= status < 300 else f"status {status}"
