"""Reports when a problem begins and when it ends: in the log, as a gauge, and by webhook.

The monitoring process sends the webhooks itself and keeps its state in memory, because an alert must arrive even when the
database or the relay is the problem. After a restart it therefore repeats the alerts that still apply, under the same ids.
"""

import base64
import json
import time
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from typing import Any
from urllib.parse import unquote, urlsplit
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request

from bothends.admin.hooks import StatusHooks
from bothends.admin.problems import AlertChange, ProblemWatch, alert_id
from bothends.admin.status_types import AppStatus
from bothends.core.display import escape_for_terminal
from bothends.errors import ConfigError, hint
from bothends.service.application import LoadedApplication
from bothends.telemetry import logs
from bothends.telemetry.metrics import Values

WAITING_MAX = 1_000
_AT_ONCE = 10
_TIMEOUT_S = 5.0
_PAUSES_S = (0.0, 1.0, 3.0)
_NEVER_TAKEN = (400, 413, 422)
"""HTTP statuses that reject one particular alert. That alert is dropped, so that it does not block later ones."""
LOOK_S = 10.0
_PLAIN = str.maketrans("<>@", "‹›＠")
"""Replaces the characters with which an event type or an id could become a mention or a disguised link in a chat."""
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
            _log.error("alert_dropped", id=self.waiting.popleft()["id"], host=self._host, why="too many alerts are waiting")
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
                    "alert_not_sent",
                    host=self._host,
                    why=failure,
                    waiting=len(self.waiting),
                    effect="the alert will be sent again",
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


class AlertMonitor:
    """Logs and sends an application's alerts. One thread calls ``look`` and ``send``; any thread may call ``gauges``.

    ``reword`` writes the commands in a problem's fix as the alert's reader must run them. Raises ConfigError for an invalid
    ``alert_webhook_url``.
    """

    def __init__(
        self,
        app: LoadedApplication,
        hooks: StatusHooks,
        service: str | None = None,
        clock: Callable[[], float] = time.monotonic,
        reword: Callable[[str], str] = hint,
    ) -> None:
        self._app = app
        self._reword = reword
        self._watch = ProblemWatch(app, hooks, service, clock)
        urls = (app.settings[chosen.name].alert_webhook_url for chosen in app.chosen(service))
        self._webhooks = {url: AlertWebhookSender(url) for url in urls if url}

    def look(self, numbers: AppStatus) -> None:
        """Determines which alerts fire or resolve, given a new result of ``status.read``. Logs them, and queues them for
        ``send``."""
        for change in self._watch.look(numbers).changes:
            self._tell(change)

    def send(self, stopped: Callable[[float], bool]) -> None:
        """Posts the queued alerts. ``stopped(seconds)`` pauses, and returns True if the process is to end."""
        for webhook in self._webhooks.values():
            webhook.send(stopped)

    def gauges(self) -> Values:
        unsent = sum(len(webhook.waiting) for webhook in self._webhooks.values())
        return {("alerts_unsent",): [unsent], **self._watch.gauges()}

    def _tell(self, change: AlertChange) -> None:
        problem = change.problem
        # The fix of a problem with a subject may contain ids. If escaping would change them, its command would no longer work.
        is_plain = not problem.subject or problem.fix == escape_for_terminal(problem.fix).translate(_PLAIN)
        fields = {
            "id": alert_id(problem),
            "kind": problem.kind,
            "where": problem.where,
            "what": self._app.redactor.text(problem.what),
            "do": self._reword(problem.fix if is_plain else "`bothends health` shows the next step"),
            "since": f"{datetime.now(UTC) - timedelta(seconds=change.since_s):%Y-%m-%dT%H:%M:%SZ}",
            "owner": problem.owner,
            "runbook": problem.runbook,
        }
        text = f"{problem.where}: {escape_for_terminal(fields['what']).translate(_PLAIN)}"
        if change.state == "firing":
            _log.error("alert_firing", **fields)
            text += "".join(f"\n{name}: {fields[name]}" for name in ("since", "owner", "do", "runbook") if fields[name])
        else:
            _log.info("alert_resolved", **fields)
            text = f"{change.state.capitalize()}: {text}"
        if url := self._watch.settings(problem.where).alert_webhook_url:
            state = "firing" if change.state == "firing" else "resolved"
            self._webhooks[url].add({"state": state, "app": self._app.name, **fields, "text": text})
