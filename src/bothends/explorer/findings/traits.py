"""Finds the traits of the code and of a failing run on which the choice of a remedy depends."""

import enum
from collections.abc import Iterable
from types import ModuleType

from bothends.explorer.databases import is_postgresql
from bothends.explorer.findings.attempts import subjects_of
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.causes import FailedRunEvidence
from bothends.explorer.functions.django_requests import has_django
from bothends.explorer.simulations import CheckerSimulation
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.explorer.world.threads import THREAD_ENDS
from bothends.testing.stand_ins import CommitDependentCallKind, DuplicateCallCountMode, RecordedExternalCall

_SQLALCHEMY = ("sqlalchemy", "sqlmodel", "flask_sqlalchemy")


class RemedySelectionCriteria(enum.Flag):
    """Features of the checked code and of a failing run, such as its framework, that decide which remedy is suggested."""

    ANY = 0
    OWN = enum.auto()
    """The code is no handler, so it has no ``ctx``."""
    PLAIN = enum.auto()
    """The code is checked without a Service."""
    BATCH = enum.auto()
    ONCE = enum.auto()
    """The handler uses ``ctx.once``."""
    DJANGO = enum.auto()
    SQLALCHEMY = enum.auto()
    SQLITE = enum.auto()
    HTTP = enum.auto()
    MAIL = enum.auto()
    QUEUE = enum.auto()
    DOUBLED_ROW = enum.auto()
    """The only difference is a duplicated row."""
    STATUS = enum.auto()
    """The injected error was an HTTP status, for which most clients raise nothing."""
    THREAD = enum.auto()
    """An error has ended a thread or a job of a pool."""


def traits_of_simulation(simulation: CheckerSimulation) -> RemedySelectionCriteria:
    """Returns the traits that say whether the checked code uses SQLite, and Django or SQLAlchemy."""
    traits = RemedySelectionCriteria.ANY if is_postgresql(simulation.url or "sqlite://") else RemedySelectionCriteria.SQLITE
    if simulation.framework is not None and has_django():
        return traits | RemedySelectionCriteria.DJANGO
    has_sessions = any(service.session_factory is not None for service in simulation.services)
    if has_sessions or (simulation.project is not None and _use_sqlalchemy(simulation.project.modules())):
        return traits | RemedySelectionCriteria.SQLALCHEMY
    return traits


def _use_sqlalchemy(modules: Iterable[ModuleType]) -> bool:
    classes = (type(value) for module in modules for value in vars(module).values())
    return any(str(cls.__module__).partition(".")[0] in _SQLALCHEMY for cls in classes)


def first_differing_call(evidence: FailedRunEvidence) -> RecordedExternalCall | None:
    """Returns the first outside call that the failing run has made too often or not often enough."""
    tables = {difference.table for difference in evidence.verdict.differences}
    boundaries = (*evidence.undisturbed.recording.boundaries, *evidence.ending.recording.boundaries)
    return next((b.call for b in boundaries if b.call is not None and f"call {b.call.name}" in tables), None)


def traits_of_call(call: RecordedExternalCall | None) -> RemedySelectionCriteria:
    if call is None:
        return RemedySelectionCriteria.ANY
    if call.scope:
        return RemedySelectionCriteria.HTTP
    if call.role is CommitDependentCallKind.TASK or call.effect is DuplicateCallCountMode.ONCE:
        return RemedySelectionCriteria.QUEUE
    return RemedySelectionCriteria.MAIL if call.name == "send_mail" else RemedySelectionCriteria.ANY


def traits_of_threads(recording: FaultInjectingRunRecorder) -> RemedySelectionCriteria:
    has_failed = any(occurrence.text.startswith(THREAD_ENDS) for occurrence in recording.noted("tells"))
    return RemedySelectionCriteria.THREAD if has_failed else RemedySelectionCriteria.ANY


def traits_of_rows(evidence: FailedRunEvidence) -> RemedySelectionCriteria:
    differences = evidence.verdict.differences
    steps = evidence.undisturbed.recording.boundaries
    read = subjects_of(b for b in steps if not is_effect(b))
    if read & subjects_of(filter(is_effect, steps)) and not read & evidence.subjects:  # its mark is in another table
        return RemedySelectionCriteria.ANY
    for difference in differences:
        if difference.table.startswith(("call ", "event ")) or difference.missing:
            return RemedySelectionCriteria.ANY
        usual = evidence.masks.apply(evidence.undisturbed.saved_state, difference.table)
        if not all(row in usual for row in difference.surplus):
            return RemedySelectionCriteria.ANY
    return RemedySelectionCriteria.DOUBLED_ROW if differences else RemedySelectionCriteria.ANY
