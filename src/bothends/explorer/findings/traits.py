"""Finds the traits of the code and of a failing run on which the choice of a remedy depends."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from types import ModuleType

from bothends.explorer.databases import is_postgresql
from bothends.explorer.findings.attempts import subjects_of
from bothends.explorer.findings.calls import is_effect
from bothends.explorer.findings.causes import Evidence
from bothends.explorer.functions.django_requests import has_django
from bothends.explorer.simulations import Simulation
from bothends.explorer.world.recorder import Recording
from bothends.explorer.world.threads import THREAD_ENDS
from bothends.testing.stand_ins import Effect, OutsideCall, Role

__all__ = ["Trait", "call_at_hand", "traits_of_call", "traits_of_rows", "traits_of_simulation", "traits_of_threads"]

_SQLALCHEMY = ("sqlalchemy", "sqlmodel", "flask_sqlalchemy")


class Trait(enum.Flag):
    ANY = 0
    OWN = enum.auto()
    """The code is no handler, so it has no ``ctx``."""
    PLAIN = enum.auto()
    """Nor does it have a Service."""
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
    """All that is wrong is a row which is there twice."""
    STATUS = enum.auto()
    """The error was the status of an answer, for which most clients raise nothing."""
    THREAD = enum.auto()
    """An error has ended a thread or a job of a pool."""


def traits_of_simulation(simulation: Simulation) -> Trait:
    """Returns the code's database, and its way to that database."""
    traits = Trait.ANY if is_postgresql(simulation.url or "sqlite://") else Trait.SQLITE
    if simulation.framework is not None and has_django():
        return traits | Trait.DJANGO
    has_sessions = any(service.session_factory is not None for service in simulation.services)
    if has_sessions or (simulation.project is not None and _use_sqlalchemy(simulation.project.modules())):
        return traits | Trait.SQLALCHEMY
    return traits


def _use_sqlalchemy(modules: Iterable[ModuleType]) -> bool:
    kinds = (type(value) for module in modules for value in vars(module).values())
    return any(str(kind.__module__).partition(".")[0] in _SQLALCHEMY for kind in kinds)


def call_at_hand(evidence: Evidence) -> OutsideCall | None:
    """Returns the first outside call that the failing run has made too often or not often enough."""
    tables = {difference.table for difference in evidence.verdict.differences}
    boundaries = (*evidence.undisturbed.recording.boundaries, *evidence.ending.recording.boundaries)
    return next((b.call for b in boundaries if b.call is not None and f"call {b.call.name}" in tables), None)


def traits_of_call(call: OutsideCall | None) -> Trait:
    if call is None:
        return Trait.ANY
    if call.scope:
        return Trait.HTTP
    if call.role is Role.TASK or call.effect is Effect.ONCE:
        return Trait.QUEUE
    return Trait.MAIL if call.name == "send_mail" else Trait.ANY


def traits_of_threads(recording: Recording) -> Trait:
    has_failed = any(one.kind == "tells" and one.text.startswith(THREAD_ENDS) for one in recording.occurrences)
    return Trait.THREAD if has_failed else Trait.ANY


def traits_of_rows(evidence: Evidence) -> Trait:
    differences = evidence.verdict.differences
    steps = evidence.undisturbed.recording.boundaries
    read = subjects_of(b for b in steps if not is_effect(b))
    if read & subjects_of(filter(is_effect, steps)) and not read & evidence.subjects:  # its mark is in another table
        return Trait.ANY
    for difference in differences:
        if difference.table.startswith(("call ", "event ")) or difference.missing:
            return Trait.ANY
        usual = evidence.masks.apply(evidence.undisturbed.saved_state, difference.table)
        if not all(row in usual for row in difference.surplus):
            return Trait.ANY
    return Trait.DOUBLED_ROW if differences else Trait.ANY
