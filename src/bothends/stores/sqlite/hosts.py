"""Renews many leases on SQLite with one statement, since each statement costs a flush to disk."""

from __future__ import annotations

import json
from collections.abc import Sequence

from bothends.stores.common.hosts import HostSteps
from bothends.stores.rows import ExternalCallKey
from bothends.stores.steps import Steps


class SqliteMultiConsumerSteps(HostSteps):
    def renew_calls(self, effects: Sequence[ExternalCallKey], *, worker: str, lease_s: float) -> Steps[None]:
        yield self._texts.change(
            "update {s}.effects set lease_until = {lease:lease_s} where worker = :worker and state = 'in_progress' and "
            "(consumer, source, message_id, name) in (select * from {rows:calls consumer, source, message_id, name})",
            calls=json.dumps([effect._asdict() for effect in effects]),
            worker=worker,
            lease_s=lease_s,
            **self._texts.lease_clock(),
        )
