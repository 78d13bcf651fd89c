"""Finds overdue timers that no process fires, and timers whose events the outbox refuses."""

from bothends.core.display import amount
from bothends.stores.timers.scheduled_rows import TimerCounts
from bothends.stores.troubles import HealthProblem

OVERDUE_S = 60.0
"""Seconds by which a timer may be late before this is a finding, while a process that could fire it may be alive."""


def timer_troubles(counts: TimerCounts, *, has_relay: bool, has_debezium: bool) -> list[HealthProblem]:
    problems = []
    if counts.due and (counts.overdue_s > OVERDUE_S or not (has_relay or has_debezium)):
        timers_are = amount(counts.due, "timer is", "timers are")
        what = f"{timers_are} overdue, by up to {counts.overdue_s:.0f} s"
        if has_relay:
            fix = (
                "see `timers_not_fired` in the relays' log, or end the open transaction that has set or cancelled the "
                "earliest timer"
            )
        elif has_debezium:
            fix = "start `bothends work` for a service with debezium=True, or `bothends relay`"
        else:
            what = f"{timers_are} overdue, and no relay is alive"
            fix = "start `bothends relay`"
        problems.append(HealthProblem("timers_overdue", what, fix))
    if counts.refused:
        problems.append(
            HealthProblem(
                "timers_refused",
                f"the outbox refuses the event of {amount(counts.refused, 'timer')}: {counts.error}",
                "see `timer_refused` in a relay's log, and the database's log; remove the cause or cancel the timer, "
                "which is tried again every minute",
            )
        )
    return problems
