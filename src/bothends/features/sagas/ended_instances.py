"""Finds a saga's instances by how and when they ended.

An aborted instance stays open until its compensations and late replies have arrived, which can take hours. So the time of the
end comes from the timeline, and the column ``closed`` only narrows the search.
"""

from collections.abc import Iterator
from heapq import nlargest
from itertools import takewhile
from typing import Literal, NamedTuple

from bothends.admin.console import AdminDatabase
from bothends.admin.past_times import parse_past_time
from bothends.core.times import TIME_MAX
from bothends.stores.operations.cause_rows import unix_now
from bothends.stores.operations.queries import COUNT_MAX
from bothends.stores.sagas import operations
from bothends.stores.sagas.instance import ENDED_STATUSES
from bothends.stores.sagas.instance_rows import SagaRow

Outcome = Literal["finished", "aborted"]
_STATUSES = {"finished": ("finished",), "aborted": ("aborted", "undoing"), None: ENDED_STATUSES}
_PAGE = 100
_ROUNDING_S = 0.01
"""Seconds by which the time in a timeline may be later than the same time in a column."""


class EndedInstanceFilter(NamedTuple):
    """Selects ended saga instances. The times are as an operator typed them."""

    outcome: Outcome | None = None
    since: str | None = None
    until: str | None = None


class SagaEnding(NamedTuple):
    """When a saga instance ended, and the message, timeout or request that ended it."""

    at_s: float
    by: str


class EndedInstances(NamedTuple):
    rows: list[SagaRow]
    is_complete: bool
    """False if the search stopped at its limit, so that instances may be missing."""


def ending_of(row: SagaRow) -> SagaEnding | None:
    """Returns how a saga instance ended, or None if it is still running."""
    ended = list(takewhile(lambda entry: entry.phase in ENDED_STATUSES, reversed(row.record.timeline)))
    if not ended or row.record.instance.status not in ENDED_STATUSES:
        return None
    return SagaEnding(row.started_s + ended[-1].at_s, ended[-1].what)


def place_of(row: SagaRow) -> tuple[float, str]:
    """Returns the value by which ended instances are sorted."""
    ending = ending_of(row)
    return row.started_s if ending is None else ending.at_s, row.key


def find_ended(
    database: AdminDatabase, consumer: int, wanted: EndedInstanceFilter, most: int, before: tuple[float, str] | None = None
) -> EndedInstances:
    """Returns the ``most`` instances that ended last, the latest first. ``before`` is the ``place_of`` the last instance on the
    previous page. Reads at most 10,000 open and 10,000 closed instances. Raises ConfigError for an invalid time."""
    admin = database.store.admin
    now_s = database.ask(unix_now(admin))
    since_s, until_s = (parse_past_time(text, now_s) for text in (wanted.since, wanted.until))
    first, last = (since_s or 0.0, ""), min((TIME_MAX if until_s is None else until_s, ""), before or (TIME_MAX, ""))
    search = operations.EndedSagaSearch(consumer, _STATUSES[wanted.outcome], first[0] - _ROUNDING_S, last[0])
    found: list[SagaRow] = []
    is_complete = True
    for is_closed in (False, True):
        for number, (page, closed_s) in enumerate(_pages(database, search, is_closed), 1):
            found = nlargest(most, [*found, *(row for row in page if first <= place_of(row) < last)], key=place_of)
            # The remaining instances were closed, and so had ended, before all that were found.
            if is_closed and len(found) == most and closed_s + _ROUNDING_S < place_of(found[-1])[0]:
                break
            if number * _PAGE > COUNT_MAX:
                is_complete = False
                break
    return EndedInstances(found, is_complete)


def _pages(
    database: AdminDatabase, search: operations.EndedSagaSearch, is_closed: bool
) -> Iterator[tuple[list[SagaRow], float]]:
    """Yields pages of instances, each with the time at which its last instance was closed."""
    after = None
    while page := database.ask(operations.page_of_ended(database.store.admin, search, after, _PAGE, is_closed=is_closed)):
        after = page[-1][0], page[-1][1].key
        yield [row for _, row in page], after[0]
