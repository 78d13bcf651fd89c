"""Reports when a problem begins and when it ends: in the log, as a gauge, and by webhook.

The monitoring process sends the webhooks itself and keeps its state in memory, because an alert must arrive even when the
database or the relay is the problem. After a restart it therefore repeats the alerts that still apply, under the same ids.
"""

import base64
import json
import math
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from http.client import HTTPException
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request

from bothends.admin.health import HealthFinding, findings
from bothends.admin.hooks import ConsumerProblem, StatusHooks
from bothends.admin.status_types import AppStatus, ConsumerStatus, OutboxStatus
from bothends.base.config.settings import Settings
from bothends.core.display import amount, escape_for_terminal
from bothends.errors import ConfigError
from bothends.service.application import LoadedApplication
from bothends.telemetry import logs

WAITING_MAX = 1_000
_AT_ONCE = 10
_TIMEOUT_S = 5.0
_PAUSES_S = (0.0, 1.0, 3.0)
_NEVER_TAKEN = (400, 413, 422)
"""HTTP statuses that reject one particular alert. That alert is dropped, so that it does not block later ones."""
LOOK_S = 10.0
_BACKLOG_S = 10.0
"""An outbox counts as behind only if its oldest event has waited longer than this many seconds."""
_PLAIN = str.maketrans("<>@", "‹›＠")
"""Replaces the characters with which an error's text could become a mention or a disguised link in a chat."""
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


class _HealthFindingAlert(NamedTuple):
    """A health finding, with the delay after which it fires as an alert."""

    finding: HealthFinding
    after_s: float
    """Seconds that the problem must last before the alert fires."""
    fingerprint: str = ""

    @property
    def id(self) -> str:
        return "/".join(filter(None, (self.finding.where, self.finding.kind, self.fingerprint)))


class AlertMonitor:
    """Fires and resolves the alerts of an application. One thread calls ``look`` and ``send``; any thread may call ``gauges``.

    Raises ConfigError for an invalid ``alert_webhook_url``.
    """

    def __init__(
        self,
        app: LoadedApplication,
        hooks: StatusHooks,
        service: str | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._app = app
        self._hooks = hooks
        self._clock = clock
        self._services = [app.settings[chosen.name] for chosen in app.chosen(service)]
        self._webhooks = {url: AlertWebhookSender(url) for settings in self._services if (url := settings.alert_webhook_url)}
        self._began: dict[str, float] = {}
        self._firing: dict[str, tuple[_HealthFindingAlert, float]] = {}
        """Each alert that is firing, and when its problem was last seen."""

    def look(self, numbers: AppStatus) -> None:
        """Determines which alerts fire or resolve, given a new result of ``status.read``. Logs them, and queues them for
        ``send``."""
        now = self._clock()
        firing = dict(self._firing)
        current = {alert.id: alert for alert in self._current_alerts(numbers)}
        self._began = {id_: self._began.get(id_, now) for id_ in current}
        for id_, alert in current.items():
            lasts_s = now - self._began[id_]
            if id_ in firing or lasts_s >= alert.after_s:
                if id_ not in firing:
                    self._tell(alert, "firing", alert.finding.since_s or lasts_s)
                firing[id_] = (alert, now)
        read = {f"outbox {outbox['name']}" for outbox in numbers["outboxes"] if "error" not in outbox}
        read |= {
            consumer["consumer"] for consumer in numbers["consumers"] if consumer["lag"] is not None or "uncounted" in consumer
        }
        for id_, (alert, true_at) in list(firing.items()):
            where = alert.finding.where
            unknown = numbers["problems"] and where not in read and alert.finding.kind not in ("unreachable", "tables")
            if id_ not in current and not unknown and now - true_at >= self._settings(where).alert_after_s:
                del firing[id_]
                self._tell(alert, "resolved", now - true_at)
        self._firing = firing

    def send(self, stopped: Callable[[float], bool]) -> None:
        """Posts the queued alerts. ``stopped(seconds)`` pauses, and returns True if the process is to end."""
        for webhook in self._webhooks.values():
            webhook.send(stopped)

    def gauges(self) -> dict[tuple[str, ...], list[float]]:
        counts = Counter(("alerts_firing", alert.finding.kind, alert.finding.where) for alert, _ in self._firing.values())
        unsent = sum(len(webhook.waiting) for webhook in self._webhooks.values())
        return {("alerts_unsent",): [unsent], **{series: [count] for series, count in counts.items()}}

    def _settings(self, where: str) -> Settings:
        """Returns the settings of the service that a finding is about."""
        return next(
            (
                settings
                for settings in self._services
                if where.removeprefix("outbox ") == settings.service
                or where.startswith(f"{settings.group_prefix}{settings.service}.")
            ),
            self._services[0],
        )

    def _current_alerts(self, numbers: AppStatus) -> Iterator[_HealthFindingAlert]:
        for finding in findings(numbers, self._hooks, with_subjects=False):  # ``_source_alerts`` adds those with a subject.
            settings = self._settings(finding.where)
            if finding.kind != "dead_letters":
                yield _HealthFindingAlert(finding, settings.alert_after_s)
            elif (age_s := finding.since_s or 0) >= settings.alert_dead_age_s:
                what = f"{finding.what}, the oldest {age_s / 60:.0f} min old"
                yield _HealthFindingAlert(finding._replace(kind="old_dead_letter", what=what), 0)
        for outbox in numbers["outboxes"]:
            if "error" not in outbox:
                yield from _outbox_alerts(outbox, self._settings(outbox["name"]))
        for consumer in numbers["consumers"]:
            yield from _consumer_alerts(consumer, self._settings(consumer["consumer"]))
            yield from _source_alerts(consumer, self._hooks.problems(consumer), self._settings(consumer["consumer"]))

    def _tell(self, alert: _HealthFindingAlert, state: str, since_s: float) -> None:
        finding = alert.finding
        fields = {
            "id": alert.id,
            "kind": finding.kind,
            "where": finding.where,
            "what": self._app.redactor.text(finding.what),
            "do": finding.fix,
            "since": f"{datetime.now(UTC) - timedelta(seconds=since_s):%Y-%m-%dT%H:%M:%SZ}",
            "owner": finding.owner,
            "runbook": finding.runbook,
        }
        text = f"{finding.where}: {escape_for_terminal(fields['what']).translate(_PLAIN)}"
        if state == "firing":
            _log.error("alert_firing", **fields)
            text += "".join(f"\n{name}: {fields[name]}" for name in ("since", "owner", "do", "runbook") if fields[name])
        else:
            _log.info("alert_resolved", **fields)
            text = f"Resolved: {text}"
        if url := self._settings(finding.where).alert_webhook_url:
            self._webhooks[url].add({"state": state, "app": self._app.name, **fields, "text": text})


def _outbox_alerts(outbox: OutboxStatus, settings: Settings) -> Iterator[_HealthFindingAlert]:
    behind = outbox["relays"] and outbox["in_log_bytes"] is None and (outbox["oldest_age_s"] or 0) > _BACKLOG_S
    if behind and (what := _describe_slow_backlog(outbox["waiting"], outbox["drain_s"], settings)):
        fix = "start more relays, or find out why the broker is slow"
        finding = HealthFinding(f"outbox {outbox['name']}", what, fix, "slow_drain", outbox["oldest_age_s"])
        yield _HealthFindingAlert(finding, settings.alert_after_s)


def _consumer_alerts(consumer: ConsumerStatus, settings: Settings) -> Iterator[_HealthFindingAlert]:
    name = consumer["consumer"]
    contacts = (consumer["owner"], consumer["runbook"] or "")
    for cause in consumer["causes"]:
        if not cause["on_hold"]:
            task = "" if cause["name"] == cause["type"] else f" in {cause['name']}"
            what = f"{amount(cause['count'], 'dead letter')} with a new cause{task}: {cause['error'][:200] or cause['reason']}"
            fix = f"`bothends dead list --consumer {name} --fingerprint {cause['fingerprint']}`"
            finding = HealthFinding(name, what, fix, "new_cause", cause["oldest_age_s"], *contacts)
            yield _HealthFindingAlert(finding, 0, cause["fingerprint"])
    is_working = consumer["worker_alive"] and not consumer["paused"]
    if is_working and (what := _describe_slow_backlog(consumer["lag"], consumer["drain_s"], settings)):
        # If no rate is known, a single long handler may be running. So the alert fires only after ``alert_drain_s`` itself has
        # passed.
        after_s = settings.alert_drain_s if consumer["drain_s"] is None else settings.alert_after_s
        fix = "start more workers, or find out why the handlers are slow"
        yield _HealthFindingAlert(HealthFinding(name, what, fix, "slow_drain", None, *contacts), after_s)


def _source_alerts(
    consumer: ConsumerStatus, problems: list[ConsumerProblem], settings: Settings
) -> Iterator[_HealthFindingAlert]:
    """Yields an alert for each of a consumer's problems that has a subject. Missing events fire at once, since the worker
    has already waited for them. Other problems fire after a delay: a manifest that seems lost may only be out of order."""
    name = consumer["consumer"]
    for what, fix, kind, since_s, subject, _ in problems:
        if not subject:
            continue
        # The fix contains ids. If escaping would change them, the command would no longer work, so a general one is shown
        # instead.
        plain = fix == escape_for_terminal(fix).translate(_PLAIN)
        do = fix if plain else f"`bothends missing list --consumer {name}` has the details"
        yield _HealthFindingAlert(
            HealthFinding(name, what, do, kind, since_s, consumer["owner"], consumer["runbook"] or ""),
            0 if kind == "events_missing" else settings.alert_after_s,
            subject,
        )


def _describe_slow_backlog(waiting: int | None, drain_s: float | None, settings: Settings) -> str:
    """Describes a backlog that does not shrink, or needs longer than ``alert_drain_s`` to drain. Returns "" for any other."""
    if not waiting or (drain_s is not None and drain_s <= settings.alert_drain_s):
        return ""
    takes = "is not shrinking" if drain_s is None else f"takes {math.ceil(drain_s / 60)} min to drain at the current rate"
    return f"a backlog of {amount(waiting, 'event')} {takes}"
