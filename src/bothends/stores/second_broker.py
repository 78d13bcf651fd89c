"""Marks an outbox that has rows for a second broker, so that only relays which can publish to that broker start.

The mark is a prefix of the row ``meta.BROKER``, such as ``celery+`` in ``celery+kafka:1f0c``. A relay of any release refuses to
start if that row does not name its broker. A process that adds such a row before any relay has started writes ``celery?``.
"""

import re

from bothends.errors import ConfigError
from bothends.stores import Store, meta
from bothends.stores.steps import Steps

_MARKED = re.compile(r"([a-z]+[+?])?(.*)", re.DOTALL)


def split_mark(recorded: str) -> tuple[str, str]:
    """Splits the value of ``meta.BROKER`` into the mark and the service's own broker. Either may be empty."""
    parts = _MARKED.fullmatch(recorded)
    assert parts is not None
    return parts[1] or "", parts[2]


def mark_for_caller(store: Store, name: str) -> Steps[bool]:
    """Makes sure that the outbox is marked for the second broker ``name``. Runs in the transaction that adds a row for it.

    Returns whether a relay has written the mark. If not, the caller must ask again next time, since its transaction may roll
    back. Raises ConfigError while a relay runs that cannot publish to that broker.
    """
    admin = store.admin
    # One statement reads both, or a relay that marks the outbox and registers between two statements would be refused.
    result = yield admin.sql(
        "select (select value from {s}.meta where name = :name), (select min(name) from {s}.relays where lease_until > {now})",
        name=meta.BROKER,
    )
    recorded, live_relay = result.rows[0]
    mark, own_broker = split_mark(recorded or "")
    if mark:
        return mark == f"{name}+"
    if live_relay is not None:
        raise ConfigError(
            f"the relay {live_relay} cannot publish to {name}, and would send this call to the wrong broker; start a relay "
            f"that is configured for {name}, which will then take over"
        )
    # A relay whose lease has run out may only be frozen. Without its registration it checks the mark before it goes on.
    yield from _end_registrations(store)
    marked = f"{name}?{own_broker}"
    if recorded is None:
        query = "insert into {s}.meta (name, value) values (:name, :value)"
        yield from admin.insert_new(query, unique="name", name=meta.BROKER, value=marked)
    else:
        query = "update {s}.meta set value = :value where name = :name and value = :recorded"
        yield admin.change(query, name=meta.BROKER, value=marked, recorded=recorded)
    return False


def mark_for_relay(store: Store, name: str, own_broker: str, *, was_marked: bool) -> Steps[None]:
    """Marks the outbox for the second broker ``name``. Runs in the caller's transaction.

    Relays that started before the mark lose their registrations. They read the mark when they register again, and stop.
    """
    yield from store.relay.leases.restamp(meta.BROKER, f"{name}+{own_broker}")
    if not was_marked:
        yield from _end_registrations(store)


def _end_registrations(store: Store) -> Steps[None]:
    yield store.admin.change("update {s}.relay_lanes set relay = null where relay is not null")
    yield store.admin.change("delete from {s}.relays")
