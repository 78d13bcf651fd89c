"""Reads and writes the table ``outages``, which has the circuit of each handler whose runs have lately found another system
unavailable. A row is changed only if it is as it was read, so no lock outlives a statement."""

from __future__ import annotations

from hashlib import sha256
from typing import NamedTuple

from bothends.core.circuit import Circuit, CircuitState
from bothends.stores.dialect import COUNT, SqlTexts
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps

__all__ = ["Circuits", "delete", "digest_of", "has_due_retry", "is_probe_running", "probe_now", "probe_with", "read", "write"]

_CIRCUITS_MAX = 1_000
_DUE = (
    "select topic, keyed, key, state, lease_until from {s}.blocked_keys where consumer = :consumer and state <> 'held' "
    "and next_at <= {now} order by next_at limit 1000"
)
"""Keys are leased in this order, so the leased ones are among these."""
_COLUMNS = ("serial", "since", "next_at", "state", "proven", "system", "call", "keys", "probes", "probe", "pace")
"""In the order of ``Circuit``."""
_AS_READ = "where consumer = :consumer and handler = :handler and version = :version"
_OPEN = "where consumer = :consumer and state = 'open'"


class Circuits(NamedTuple):
    """One consumer's circuits and the versions of their rows, by handler."""

    by_handler: dict[str, Circuit]
    versions: dict[str, int]
    now_s: float
    """The database's clock, in Unix seconds."""


def read(texts: SqlTexts, consumer: int) -> Steps[Circuits]:
    found = yield texts.sql(
        f"select {{unix}}, handler, version, {', '.join(_COLUMNS)} from (select 1 as one) clock "
        f"left join {{s}}.outages on consumer = :consumer order by handler limit {_CIRCUITS_MAX}",
        consumer=consumer,
    )
    circuits = Circuits({}, {}, float(found.rows[0][0]))
    for _, handler, version, serial, since_s, next_s, state, proven, system, call, keys, *rest in found.rows:
        if handler is not None:
            circuits.versions[handler] = version
            circuits.by_handler[handler] = Circuit(
                serial, since_s, next_s, CircuitState(state), proven, system, call, tuple(keys.split()), *rest
            )
    return circuits


def write(texts: SqlTexts, consumer: int, handler: str, circuit: Circuit, version: int | None) -> Steps[bool]:
    """Alone. Stores a circuit if its row still has this ``version``, or with None if it has none. Returns whether it did."""
    values = dict(zip(_COLUMNS, circuit, strict=True)) | {"state": circuit.state.value, "keys": " ".join(circuit.keys)}
    if version is None:  # the first version is above those of earlier rows
        done = yield from texts.insert_new(
            f"insert into {{s}}.outages (consumer, handler, version, {', '.join(_COLUMNS)}) "
            f"values (:consumer, :handler, :serial, {', '.join(f':{name}' for name in _COLUMNS)})",
            unique="consumer, handler",
            returning=COUNT,
            consumer=consumer,
            handler=handler,
            **values,
        )
    else:
        assignments = ", ".join(f"{name} = :{name}" for name in _COLUMNS)
        done = yield texts.sql(
            f"update {{s}}.outages set version = version + 1, {assignments} {_AS_READ}",
            consumer=consumer,
            handler=handler,
            version=version,
            **values,
        )
    return done.count == 1


def delete(texts: SqlTexts, consumer: int, handler: str, version: int) -> Steps[None]:
    """Alone. Deletes a circuit, unless it has changed."""
    yield texts.change(f"delete from {{s}}.outages {_AS_READ}", consumer=consumer, handler=handler, version=version)


def digest_of(key: OrderingKey) -> str:
    """Returns what a circuit stores of a key, which may be personal data."""
    return sha256(ascii((key.topic, bool(key.keyed), bytes(key.key))).encode()).hexdigest()[:16]


def is_probe_running(texts: SqlTexts, consumer: int, probe: str) -> Steps[bool]:
    """Returns whether a worker has a lease on the key with this digest. That of a killed worker runs out."""
    if not probe:
        return False
    found = yield texts.sql(
        f"select topic, keyed, key from ({_DUE}) due where lease_until > {{leaseclock}}",
        consumer=consumer,
        **texts.lease_clock(),
    )
    return any(digest_of(OrderingKey(*row)) == probe for row in found.rows)


def has_due_retry(texts: SqlTexts, consumer: int) -> Steps[bool]:
    """Returns whether a failed message should have run again by now, as after a time without workers."""
    found = yield texts.sql(f"select 1 from ({_DUE}) due where state = 'retrying' limit 1", consumer=consumer)
    return bool(found.rows)


def probe_now(texts: SqlTexts, consumer: int) -> Steps[bool]:
    """Inside. Makes the next probes of a consumer due. Returns whether it has an open circuit."""
    done = yield texts.sql(f"update {{s}}.outages set version = version + 1, next_at = {{unix}} {_OPEN}", consumer=consumer)
    return done.count > 0


def probe_with(texts: SqlTexts, consumer: int, key: OrderingKey) -> Steps[None]:
    """Inside. Lets this key run although a circuit is open."""
    yield texts.change(
        f"update {{s}}.outages set version = version + 1, serial = serial + 1, probe = :probe {_OPEN}",
        consumer=consumer,
        probe=digest_of(key),
    )
