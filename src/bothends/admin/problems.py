"""Turns readings of the status into the one list of problems that ``health``, the dashboard, the alert webhook and the
Prometheus rules all report. ``problem_kinds`` decides how each kind is reported."""

import math
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Literal, NamedTuple

from bothends.admin import health, slow_drain, symptoms
from bothends.admin.forecasting import StatusHistory
from bothends.admin.hooks import StatusHooks
from bothends.admin.problem_kinds import ProblemKind, kind_of, kind_of_warning
from bothends.admin.status_types import AppStatus, ConsumerStatus, MuteWithProblems
from bothends.admin.troubles import as_finding
from bothends.base.config.settings import Settings
from bothends.core.command_texts import argument
from bothends.core.display import amount, duration
from bothends.core.error_origins import describe_origin
from bothends.service.application import LoadedApplication
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import Values

_GAP_MAX_S = 900.0
"""Two readings that are further apart than this do not show that a problem has lasted. The dashboard reads only on request."""


class AlertChange(NamedTuple):
    """An alert that has begun or ended ``since_s`` seconds ago."""

    problem: HealthProblem
    state: Literal["firing", "resolved", "muted"]
    since_s: float


class ProblemList(NamedTuple):
    """The problems of one reading. Muted problems are only in ``muted``. ``changes`` compares with the previous reading."""

    findings: list[HealthProblem]
    warnings: list[HealthProblem]
    muted: list[MuteWithProblems]
    changes: list[AlertChange]


def alert_id(problem: HealthProblem) -> str:
    return "/".join(filter(None, (problem.where, problem.kind, problem.subject)))


class ProblemWatch:
    """Evaluates successive readings of an application's status, and remembers how long each problem has lasted. One thread at a
    time calls ``look``; any thread may call ``gauges``."""

    def __init__(
        self,
        app: LoadedApplication,
        hooks: StatusHooks,
        service: str | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.history = StatusHistory()
        self._hooks = hooks
        self._clock = clock
        self._services = [app.settings[chosen.name] for chosen in app.chosen(service)]
        self._looked_at = -math.inf
        self._began: dict[str, float] = {}
        self._firing: dict[str, tuple[HealthProblem, float]] = {}
        """Each alert that is firing, and when its problem was last seen."""

    def look(self, numbers: AppStatus) -> ProblemList:
        """Returns the problems in a new result of ``status.read``."""
        now = self._clock()
        self.history.add(now, numbers)
        muted: dict[tuple[str, str], MuteWithProblems] = {
            (mute["kind"], mute["where"]): {**mute, "problems": []} for mute in numbers["mutes"]
        }
        detected = list(self._detect(numbers))
        began = self._began if now - self._looked_at <= _GAP_MAX_S else {}
        self._began = {id_: began.get(id_, now) for id_ in (alert_id(problem) for problem, _ in detected)}
        self._looked_at = now
        found = ProblemList([], [], list(muted.values()), [])
        firing, alerting = dict(self._firing), set[str]()
        for problem, kind in detected:
            id_ = alert_id(problem)
            lasts_s = now - self._began[id_]
            if id_ not in firing and lasts_s < (problem.after_s or 0):
                continue
            if mute := _mute_of(problem, muted):
                mute["problems"] += [] if kind.level == "alert" and mute["kind"] != kind.name else [as_finding(problem)]
                continue
            if kind.level != "alert":
                (found.findings if kind.level == "finding" else found.warnings).append(problem)
            if kind.alert != "never" and (id_ in firing or lasts_s >= self._alert_after_s(problem, kind)):
                if id_ not in firing:
                    found.changes.append(AlertChange(problem, "firing", problem.since_s or lasts_s))
                firing[id_] = (problem, now)
                alerting.add(id_)
        for id_, (problem, seen_at) in list(firing.items()):
            is_gone = id_ not in alerting and now - seen_at >= self.settings(problem.where).alert_after_s
            if _mute_of(problem, muted):
                found.changes.append(AlertChange(firing.pop(id_)[0], "muted", 0.0))
            elif is_gone and _is_known(problem, numbers):
                found.changes.append(AlertChange(firing.pop(id_)[0], "resolved", now - seen_at))
        self._firing = firing
        return found

    def gauges(self) -> Values:
        counts = Counter(("alerts_firing", problem.kind, problem.where) for problem, _ in self._firing.values())
        return {series: [count] for series, count in counts.items()}

    def settings(self, where: str) -> Settings:
        """Returns the settings of the service that a problem is about."""
        return next(
            (
                settings
                for settings in self._services
                if where.removeprefix("outbox ") == settings.service
                or where.startswith(f"{settings.group_prefix}{settings.service}.")
            ),
            self._services[0],
        )

    def _alert_after_s(self, problem: HealthProblem, kind: ProblemKind) -> float:
        is_at_once = kind.alert == "at_once" or problem.after_s is not None
        return 0.0 if is_at_once else self.settings(problem.where).alert_after_s

    def of_one_reading(self, numbers: AppStatus) -> list[HealthProblem]:
        """Returns the findings, and the warnings about late Celery calls, whether or not they are muted."""
        problems = health.findings(numbers, self._hooks)
        for outbox in numbers["outboxes"]:
            if "error" not in outbox and (celery := outbox["celery"]):
                problems += symptoms.late_celery_calls(celery, self.settings(celery["consumer"]))
        return problems

    def _detect(self, numbers: AppStatus) -> Iterator[tuple[HealthProblem, ProblemKind]]:
        problems = self.of_one_reading(numbers)
        for outbox in numbers["outboxes"]:
            if "error" not in outbox:
                where = f"outbox {outbox['name']}"
                problems += [problem._replace(where=where) for problem in slow_drain.of_outbox(outbox, self.settings(where))]
        for consumer in numbers["consumers"]:
            settings = self.settings(consumer["consumer"])
            problems += [
                problem._replace(where=consumer["consumer"], owner=consumer["owner"], runbook=consumer["runbook"] or "")
                for problem in (
                    *_of_dead_letters(consumer, settings),
                    *symptoms.late(consumer, settings, self.history),
                    *slow_drain.of_consumer(consumer, settings, self.history),
                )
            ]
        yield from ((problem, kind_of(problem.kind)) for problem in problems)
        yield from ((HealthProblem(**warning), kind_of_warning(warning["kind"])) for warning in numbers["warnings"])


def _mute_of(problem: HealthProblem, muted: Mapping[tuple[str, str], MuteWithProblems]) -> MuteWithProblems | None:
    """Returns the mute that covers a problem with all its parts."""
    for kind in (problem.kind, kind_of(problem.kind).part_of):
        if (mute := muted.get((kind, problem.where))) and (not mute["only"] or problem.all_parts() <= set(mute["only"])):
            return mute
    return None


def _is_known(problem: HealthProblem, numbers: AppStatus) -> bool:
    """Returns whether a reading would show the problem if it still existed, which an unreachable server can prevent."""
    read = {f"outbox {outbox['name']}" for outbox in numbers["outboxes"] if "error" not in outbox}
    read |= {
        consumer["consumer"] for consumer in numbers["consumers"] if consumer["lag"] is not None or "uncounted" in consumer
    }
    return not numbers["problems"] or problem.where in read or problem.kind in ("unreachable", "tables")


def _of_dead_letters(consumer: ConsumerStatus, settings: Settings) -> Iterator[HealthProblem]:
    """Yields the alerts about dead letters that are not on hold: one if the oldest is too old, and one for each cause."""
    for finding in health.dead_letters(consumer["consumer"], consumer):
        if (age_s := finding.since_s or 0) >= settings.alert_dead_age_s:
            what = f"{finding.what}, the oldest {duration(age_s)} old"
            old = [cause["fingerprint"] for cause in consumer["causes"] if cause["oldest_age_s"] >= settings.alert_dead_age_s]
            yield finding._replace(
                kind="old_dead_letter", what=what, parts=tuple(part for part in finding.parts if part in old)
            )
    for cause in consumer["causes"]:
        if not cause["on_hold"]:
            task = "" if cause["name"] == cause["type"] else f" in {cause['name']}"
            origin = describe_origin(cause["error_class"], cause["place"], cause["fingerprint"], otherwise=cause["reason"])
            what = f"{amount(cause['count'], 'dead letter')} with a new cause{task}: {origin}"
            of_consumer = f"--consumer {argument(consumer['consumer'])}"
            fix = (
                f"`bothends dead show {cause['example']} {of_consumer}` shows the error and the message, and "
                f"`bothends dead list {of_consumer} --fingerprint {cause['fingerprint']}` lists the dead letters"
            )
            yield HealthProblem("new_cause", what, fix, cause["oldest_age_s"], cause["fingerprint"])
