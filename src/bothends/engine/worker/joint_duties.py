"""Does the maintenance duties that follow a start or an assignment for many consumers at once, in the round trips of one.

The duties and their order are those of a consumer's own round (``maintenance.py``), which does whatever is left undone here.
So after an error each consumer tries by itself, and only the one that the error concerns reports it.
"""

import time
from collections.abc import Sequence
from functools import partial

from bothends.engine.worker.maintenance import ConsumerMaintenance
from bothends.stores.connection import Connection
from bothends.stores.contract import AdminSteps
from bothends.stores.steps import Steps
from bothends.stores.together import execute_all, run_outside_transaction, run_together
from bothends.telemetry import logs

_log = logs.get("worker")


def do_joint_duties(
    first: ConsumerMaintenance, members: Sequence[ConsumerMaintenance], admin: AdminSteps, connection: Connection
) -> None:
    """Does the duties of all ``members`` if ``first``, whose own round comes next, is one of several that have any."""
    now = time.monotonic()
    if not _has_duties(first, now):
        return
    # In the order of their names, in which starting workers lock their rows too.
    chosen = sorted((member for member in members if _has_duties(member, now)), key=lambda member: member.shared.group)
    if len(chosen) < 2:
        return
    try:
        _perform(chosen, admin, connection)
    except Exception as error:
        connection.rollback()
        _log.debug("joint_duties_failed", error=error, effect="each consumer does them by itself")
        for member in chosen:
            member.must_work_alone = True


def _has_duties(member: ConsumerMaintenance, now: float) -> bool:
    has_duties = member.must_record_topic_ids() or member.must_record_application() or member.has_unchecked_assignment()
    return has_duties and member.may_work_jointly(now)


def _perform(members: Sequence[ConsumerMaintenance], admin: AdminSteps, connection: Connection) -> None:
    # Choose these first, so that the topic ids of their assignments are recorded before their messages run.
    assigned = [member for member in members if member.has_unchecked_assignment()]
    if reading := [member for member in members if member.must_record_topic_ids()]:
        recorded = _in_one_transaction([member.record_topic_ids() for member in reading], connection)
        for member, (topic_ids, recreated) in zip(reading, recorded, strict=True):
            member.note_topic_ids_recorded(topic_ids, recreated)
    run_outside_transaction(admin, [member.read_markers() for member in assigned], connection)
    if unknown := [member for member in members if member.must_record_application()]:
        applications = _in_one_transaction([member.record_application() for member in unknown], connection)
        for member, names in zip(unknown, applications, strict=True):
            member.compare_applications(names)


def _in_one_transaction[T](functions: Sequence[Steps[T]], connection: Connection) -> list[T]:
    connection.begin()
    values = run_together(functions, partial(execute_all, executor=connection))
    connection.commit()
    return values
