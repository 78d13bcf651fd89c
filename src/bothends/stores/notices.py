"""Decides which of many processes may tell people about a cause, by rows of ``meta`` that last for a while.

A row names its process until that has told them. So one that is killed before that does not silence the cause.
"""

from __future__ import annotations

import json

from bothends.stores import dated_rows, meta
from bothends.stores.dialect import AdminSteps
from bothends.stores.steps import Steps
from bothends.system.processes import lives, this_process

__all__ = ["claim", "told"]

_ROWS_MAX = 1_000
_TELLING_S = 120.0
"""Seconds after which a process counts as having failed to tell, even if it lives or is on another host."""


def claim(admin: AdminSteps, cause: str, *, within_s: float, most: int) -> Steps[bool]:
    """Alone. Returns whether this process is the first for ``cause`` within that time, and among the first ``most`` for all
    causes. If so, ``told`` must follow. Callers at the same moment can exceed ``most``."""
    standing, has_server = 0, admin.dialect.has_server
    for row in (yield from dated_rows.read(admin, meta.NOTICE, _ROWS_MAX)):
        # The conditions spare a row that another caller has written anew.
        if row.age_s >= within_s:
            yield admin.change(
                "delete from {s}.meta where name = :name and value < :before",
                name=row.name,
                before=str(int(row.at_s + within_s / 2)),
            )
        elif (
            row.name == meta.NOTICE + cause
            and row.fields
            and (row.age_s >= _TELLING_S or lives(str(row.fields[0]), has_server) is False)
        ):
            yield admin.change(
                f"delete from {{s}}.meta where name = :name and {admin.contains('value', 'teller')}",
                name=row.name,
                teller=json.dumps(row.fields[0]),
            )
        else:
            standing += 1
    if standing >= most:
        return False
    added = yield from admin.insert_new(
        "insert into {s}.meta (name, value) values (:name, cast({unix} as {type:text}) || ' ' || cast(:fields as {type:text}))",
        unique="name",
        returning="name",
        name=meta.NOTICE + cause,
        fields=json.dumps([this_process(has_server)]),
    )
    return bool(added.rows)


def told(admin: AdminSteps, cause: str) -> Steps[None]:
    """Alone. Makes the claim last for all of its time."""
    yield from dated_rows.write(admin, meta.NOTICE + cause, [])
