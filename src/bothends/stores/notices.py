"""Decides which of many processes notifies people about a cause of failure, using rows in ``meta`` that expire.

A row names its process until that process has sent the notification. So if the process is killed before that, another one can
take over.
"""

import json

from bothends.base.system.processes import lives, this_process
from bothends.stores import dated_rows, meta
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps

_ROWS_MAX = 1_000
_NOTIFY_TIMEOUT_S = 120.0
"""Seconds after which a process counts as having failed to notify, even if it is alive or on another machine."""


def claim(admin: AdminSteps, cause: str, *, within_s: float, most: int) -> Steps[bool]:
    """Claims the right to notify people about ``cause``. Returns True if this process is the first for that cause within
    ``within_s`` seconds, and among the first ``most`` for all causes; it must then call ``mark_notified``. Concurrent callers
    can exceed ``most``. Runs outside a transaction."""
    active_claims, has_server = 0, admin.dialect.has_server
    for row in (yield from dated_rows.read(admin, meta.NOTICE, _ROWS_MAX)):
        # Each delete checks the row's value, so that it spares a row that another caller has rewritten since it was read.
        if row.age_s >= within_s:
            query = "delete from {s}.meta where name = :name and value < :before"
            yield admin.change(query, name=row.name, before=str(int(row.at_s + within_s / 2)))
        elif (
            row.name == meta.NOTICE + cause
            and row.fields
            and (row.age_s >= _NOTIFY_TIMEOUT_S or lives(str(row.fields[0]), has_server) is False)
        ):
            query = f"delete from {{s}}.meta where name = :name and {admin.contains('value', 'teller')}"
            yield admin.change(query, name=row.name, teller=json.dumps(row.fields[0]))
        else:
            active_claims += 1
    if active_claims >= most:
        return False
    added = yield from admin.insert_new(
        "insert into {s}.meta (name, value) values (:name, cast({unix} as {type:text}) || ' ' || cast(:fields as {type:text}))",
        unique="name",
        returning="name",
        name=meta.NOTICE + cause,
        fields=json.dumps([this_process(has_server)]),
    )
    return bool(added.rows)


def mark_notified(admin: AdminSteps, cause: str) -> Steps[None]:
    """Records that the notification about ``cause`` was sent, so that the claim lasts its full period even if this process
    dies. Runs outside a transaction."""
    yield from dated_rows.write(admin, meta.NOTICE + cause, [])
