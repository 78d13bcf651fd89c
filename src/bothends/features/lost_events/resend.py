"""Puts the copies of a resend into the outbox, from where relays publish them like any event (ADR 56)."""

from __future__ import annotations

import math
import os
import socket
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any

from bothends.base.codecs.outbox_rows import OutboxRow
from bothends.base.codecs.resent import ResentEventHeader
from bothends.base.system.processes import lives, this_process
from bothends.core.lanes import LANES
from bothends.engine.repairs.audit import AuditActor, audit
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.errors import ConfigError
from bothends.features.lost_events.resend_rows import is_event, make_copies, make_manifest_copies
from bothends.features.lost_events.resend_selection import SelectedResendEvents, add_unsettled
from bothends.stores import Store
from bothends.stores.connection import Connection
from bothends.stores.lost_events import kept_events
from bothends.stores.lost_events.resends import LEASE_S, release_lease, try_lease
from bothends.stores.steps import Steps, run
from bothends.stores.transactions import in_transaction

RATE = 1_000.0
_ROWS_MAX, _BYTES_MAX = 500, 4 * 1024 * 1024
_NAMES_MAX = 20


@dataclass(frozen=True, slots=True)
class ResendDeliveryOptions:
    """How resent events are sent, and to which consumers. Raises ConfigError for a value out of range."""

    to: Sequence[str] | None
    """The consumers that the copies are for. None: all."""
    rate: float = RATE
    """The maximum number of events per second."""
    first: bool = False
    """Whether the copies go ahead of the events that wait in the outbox. No relay may run meanwhile."""

    def __post_init__(self) -> None:
        if not 1 <= self.rate <= 1_000_000:
            raise ConfigError(f"a resend cannot have the rate {self.rate:g}; give 1 to 1000000 events per second")
        if self.to is not None and not 0 < len(self.to) <= _NAMES_MAX:
            raise ConfigError(f"a resend is for 1 to {_NAMES_MAX} consumers; name them, or send to all")
        for name in self.to or ():
            if "." not in name.strip(".") or len(name) > 200 or not name.isprintable() or set(name) & set(" ,"):
                raise ConfigError(
                    f"{name[:200]!r} is not a full consumer name; write the name as `bothends status` shows it, such as "
                    "inventory.stock"
                )


def resend(
    store: Store,
    connection: Connection,
    selection: SelectedResendEvents,
    options: ResendDeliveryOptions,
    actor: AuditActor,
    sent: Callable[[int], object] = lambda _: None,
) -> None:
    """Adds copies of the selected events to the outbox, and calls ``sent`` with the number of events in each chunk. After an
    interruption it may be run again, since inboxes drop duplicates. Raises OperatorCommandRefused while another resend runs,
    and with ``options.first`` while a relay runs."""
    admin = store.admin
    ask = partial(run, executor=connection)
    name = uuid.uuid4().hex[:16]
    to = None if options.to is None else list(options.to)
    common = ResentEventHeader(name, 0.0, ask(kept_events.now_s(admin)), to, after=selection.after)
    in_transaction(connection, partial(_take_lease, store, name))
    me = None
    try:
        if options.first:
            me = _take_lanes(store, connection)
            add_unsettled(store, ask, selection)
        detail = _describe_for_audit(selection, options)
        in_transaction(connection, partial(audit, admin, actor, "outbox resend", selection.criteria.source, detail))
        began = time.monotonic()
        count = 0
        rows = chain(make_copies(store, ask, selection, common), make_manifest_copies(store, ask, selection))
        for chunk in _split_into_chunks(rows, _ROWS_MAX if options.first else min(_ROWS_MAX, math.ceil(options.rate / 10))):
            if not options.first:
                time.sleep(max(0.0, began + count / options.rate - time.monotonic()))
            in_transaction(connection, partial(_add_copies, store, name, me, chunk, by_message=selection.criteria.by_message))
            count += len(chunk)
            sent(sum(map(is_event, chunk)))
    finally:
        if me is not None:
            ask(store.relay.leases.leave(me))
        ask(release_lease(admin, name))


def _take_lease(store: Store, name: str) -> Steps[None]:
    """Takes or renews the resend lease, or raises OperatorCommandRefused. If two resends ran at once, a later event of a key
    from one could overtake an earlier event from the other, after that event's probes had passed."""
    if not (yield from try_lease(store.admin, name)):
        raise OperatorCommandRefused("another resend of this outbox is running; wait until it has ended")


def _take_lanes(store: Store, connection: Connection) -> int:
    """Registers as a relay that has every lane, since only a lane's relay may add held rows. Returns the registration."""
    leases = store.relay.leases
    ask = partial(run, executor=connection)
    host = socket.gethostname()[:255]
    own_process = this_process(store.dialect.has_server)
    me: int = ask(leases.register(name="resend", pid=os.getpid(), host=host, lease_s=LEASE_S, former=None, process=own_process))
    for other, process in ask(leases.others(me)):
        if lives(process, store.dialect.has_server) is False:
            ask(leases.leave(other))
    ask(leases.expire())
    if ask(leases.others(me)) or len(ask(leases.take(me, LANES))) < LANES:
        ask(leases.leave(me))
        raise OperatorCommandRefused(
            "a relay is running, and would publish later events first; stop the relays, or leave out --first"
        )
    return me


def _add_copies(store: Store, name: str, me: int | None, rows: Sequence[OutboxRow], *, by_message: bool) -> Steps[None]:
    yield from _take_lease(store, name)
    if me is None:
        yield from (store.messages if by_message else store.outbox).add(rows)
    elif (yield from store.relay.leases.renew(me, lease_s=LEASE_S, state="ok", detail="")):
        yield from kept_events.put_first(store.admin, rows)
    else:
        raise OperatorCommandRefused("the command stalled for too long, and a relay has started; run the command again")


def _split_into_chunks(rows: Iterable[OutboxRow], most: int) -> Iterator[list[OutboxRow]]:
    chunk: list[OutboxRow] = []
    size = 0
    for row in rows:
        chunk.append(row)
        size += len(row.body or b"")
        if len(chunk) >= most or size >= _BYTES_MAX:
            yield chunk
            chunk = []
            size = 0
    if chunk:
        yield chunk


def _describe_for_audit(selection: SelectedResendEvents, options: ResendDeliveryOptions) -> dict[str, Any]:
    """Returns the details of a resend for its audit row. Keys are only counted, since they may be personal data."""
    criteria = selection.criteria
    return {
        "events": sum(selection.plan.counts().values()),
        "for": options.to or "all",
        "topic": criteria.topic,
        "since": criteria.since,
        "until": criteria.until,
        "ids": sorted(criteria.ids)[:_NAMES_MAX],
        "keys": len(criteria.keys),
        "manifests": criteria.manifests,
        "first": options.first,
    }
