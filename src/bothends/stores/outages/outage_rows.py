"""Reads and writes the table ``outages``, which stores the circuit breakers of handlers that have recently found another system
unavailable.

A row is changed only if its version is still the one that was read, so no lock outlives a statement. The column ``handler`` is
the circuit's name, ``serial`` its ``held_since_s`` in microseconds, and ``call`` is not empty if the circuit ``is_costly``.
"""

from collections.abc import Collection
from hashlib import sha256
from operator import itemgetter
from typing import Any, NamedTuple, TypedDict

from bothends.core.display import rounded
from bothends.stores.common.wait_queues import IN_LINE
from bothends.stores.dialect import COUNT, SqlBuilder
from bothends.stores.message_names import name_in, of_task
from bothends.stores.outages.circuit import IDLE_S, CircuitBreakerRecord, CircuitState, split_circuit_name
from bothends.stores.rows import OrderingKey
from bothends.stores.steps import Steps

LINE_PREFIXES = ("outage:untried:", "outage:tried:")
"""The prefixes of a circuit's two wait queues: for keys that have not been tried, and for keys that have failed. The circuit's
name follows."""
_LISTED_MAX = 1_000
_UNUSED_MAX = 100
_FAILING_MAX = 50
_DUE = (
    "select topic, keyed, key, state, lease_until from {s}.blocked_keys where consumer = :consumer and state <> 'held' "
    "and next_at <= {now} order by next_at limit 1000"
)
"""A query for the first due keys. Keys are leased in this order, so the leased ones are among them."""
_COLUMNS = ("serial", "since", "next_at", "state", "system", "call", "keys", "probes", "probe", "pace")
"""The columns of ``outages``, in the order of the fields of ``CircuitBreakerRecord``."""
_AS_READ = "where consumer = :consumer and handler = :handler and version = :version"
_OPEN = "where consumer = :consumer and state = 'open'"
_HAS_NO_LINE = " and ".join(
    f"(select turn from {{s}}.blocked_keys where {IN_LINE} and line = '{prefix}' || o.handler order by turn limit 1) is null"
    for prefix in LINE_PREFIXES
)
BLIP_S = 60.0
"""Seconds for which a few keys may find a system unavailable before that is a finding."""
_STATUS_NAMES = {CircuitState.OPEN: "probing", CircuitState.RESUMING: "resuming", CircuitState.CLOSED: "retrying"}
"""The status name of each circuit state, ordered from worst to best."""
_VALUES_MAX = 5


class CircuitBreakersSnapshot(NamedTuple):
    """Some of a consumer's circuit breakers as read from the database, and the versions of their rows, by name."""

    by_name: dict[str, CircuitBreakerRecord]
    versions: dict[str, int]
    now_s: float
    """The database's clock, in Unix seconds."""


def read(
    texts: SqlBuilder, consumer: int, names: Collection[str] | None = None, *, most: int = _LISTED_MAX
) -> Steps[CircuitBreakersSnapshot]:
    """Reads the consumer's circuit breakers with these names. Without names it returns the ``most`` oldest, the tripped ones
    first."""
    if names is None:
        return _select(texts, consumer, f"order by state = 'closed', since limit {most:d}")
    return _select(texts, consumer, "and handler {text:names}", names=texts.values(names))


def read_unused(texts: SqlBuilder, consumer: int) -> Steps[CircuitBreakersSnapshot]:
    """Returns some circuit breakers that can be deleted: no key waits for them, and they are idle or resuming. An open circuit
    is not returned while retries are overdue, as they are after a time without workers."""
    return _select(
        texts,
        consumer,
        f"and (next_at < {{unix}} - {IDLE_S} or state = 'resuming' and next_at <= {{unix}}) and {_HAS_NO_LINE} "
        f"and (state <> 'open' or not exists (select 1 from ({_DUE}) due where due.state = 'retrying')) limit {_UNUSED_MAX}",
    )


def _select(texts: SqlBuilder, consumer: int, ending: str, **params: Any) -> Steps[CircuitBreakersSnapshot]:
    result = yield texts.sql(
        f"select {{unix}}, found.* from (select 1 as one) clock left join (select handler, version, {', '.join(_COLUMNS)} "
        f"from {{s}}.outages o where consumer = :consumer {ending}) found on true",
        consumer=consumer,
        **params,
    )
    circuits = CircuitBreakersSnapshot({}, {}, float(result.rows[0][0]))
    for _, name, version, serial, since_s, next_s, state, system, call, keys, *rest in result.rows:
        if name is not None:
            circuits.versions[name] = version
            circuits.by_name[name] = CircuitBreakerRecord(
                serial / 1e6, since_s, next_s, CircuitState(state), system, bool(call), tuple(keys.split()), *rest
            )
    return circuits


def write(texts: SqlBuilder, consumer: int, name: str, circuit: CircuitBreakerRecord, version: int | None) -> Steps[bool]:
    """Stores a circuit breaker if its row still has this ``version``, or with None if it has no row. Returns whether it did.
    Runs outside a transaction."""
    values = dict(zip(_COLUMNS, circuit, strict=True)) | {
        "serial": round(circuit.held_since_s * 1e6),
        "state": circuit.state.value,
        "call": "*" if circuit.is_costly else "",
        "keys": " ".join(circuit.keys),
        "proven": 0,
    }
    # The first version is a timestamp, so it is higher than that of any deleted row with the same name.
    if version is None:
        done = yield from texts.insert_new(
            f"insert into {{s}}.outages (consumer, handler, version, {', '.join(values)}) "
            f"values (:consumer, :handler, :serial, {', '.join(f':{column}' for column in values)})",
            unique="consumer, handler",
            returning=COUNT,
            consumer=consumer,
            handler=name,
            **values,
        )
    else:
        assignments = ", ".join(f"{column} = :{column}" for column in values)
        query = f"update {{s}}.outages set version = version + 1, {assignments} {_AS_READ}"
        done = yield texts.sql(query, consumer=consumer, handler=name, version=version, **values)
    return done.count == 1


def delete(texts: SqlBuilder, consumer: int, name: str, version: int) -> Steps[None]:
    """Deletes a circuit breaker's row if it still has this ``version``. Runs outside a transaction."""
    yield texts.change(f"delete from {{s}}.outages {_AS_READ}", consumer=consumer, handler=name, version=version)


def delete_unused_values(texts: SqlBuilder, consumer: int) -> Steps[None]:
    """Deletes the circuit breakers that are named after a field's value, unless a key is in their wait queues. Losing one only
    costs extra calls to the other system. Runs in the caller's transaction."""
    yield texts.change(
        f"delete from {{s}}.outages as o where consumer = :consumer and handler like :name and {_HAS_NO_LINE}",
        consumer=consumer,
        name="% #%:_%",
    )


def digest_of(key: OrderingKey) -> str:
    """Returns the short hash under which a circuit breaker stores an ordering key, because the key itself may be personal
    data."""
    return sha256(ascii((key.topic, bool(key.keyed), bytes(key.key))).encode()).hexdigest()[:16]


def read_leased_keys(texts: SqlBuilder, consumer: int) -> Steps[set[str]]:
    """Returns the digests of the keys on which a worker has a lease. The lease of a killed worker runs out."""
    query = f"select topic, keyed, key from ({_DUE}) due where lease_until > {{leaseclock}}"
    result = yield texts.sql(query, consumer=consumer, **texts.lease_clock())
    return {digest_of(OrderingKey(*row)) for row in result.rows}


def read_failing_keys(texts: SqlBuilder, consumer: int, older_s: float) -> Steps[dict[str, float]]:
    """Returns the handlers of some messages that wait for another try at an unavailable system, each with the seconds for which
    one has been failing."""
    result = yield texts.sql(
        f"select p.type, {of_task('headers', 'p')}, {{age:k.since}} as age_s from {{s}}.blocked_keys k join {{s}}.parked p "
        "on p.consumer = k.consumer and p.topic = k.topic and p.key = k.key and p.keyed = k.keyed and p.position = ("
        "select min(h.position) from {s}.parked h where h.consumer = k.consumer and h.topic = k.topic and h.key = k.key "
        "and h.keyed = k.keyed) where k.consumer = :consumer and k.state <> 'waiting' and k.since < {ago:older_s} "
        f"and p.reason = 'unavailable' limit {_FAILING_MAX}",
        consumer=consumer,
        older_s=older_s,
    )
    return {name_in(type, headers): float(age_s) for type, headers, age_s in sorted(result.rows, key=lambda row: row[2])}


def probe_now(texts: SqlBuilder, consumer: int) -> Steps[bool]:
    """Makes the next probe of each of the consumer's open circuit breakers due now, and returns whether it has any. Runs in the
    caller's transaction."""
    done = yield texts.sql(f"update {{s}}.outages set version = version + 1, next_at = {{unix}} {_OPEN}", consumer=consumer)
    return done.count > 0


def probe_with(texts: SqlBuilder, consumer: int, key: OrderingKey) -> Steps[None]:
    """Makes this key the probe of the consumer's open circuit breakers, so that it runs although they are open. Runs in the
    caller's transaction."""
    query = f"update {{s}}.outages set version = version + 1, probe = :probe {_OPEN}"
    yield texts.change(query, consumer=consumer, probe=digest_of(key))


class OutageStatus(TypedDict):
    """The handler or task `name` waits for another `system`. Its `state` is `retrying`, `probing` or `resuming`.

    If it has a circuit for each value of `by`, this describes the worst, and `values` names up to five that are affected."""

    name: str
    system: str
    state: str
    age_s: float
    next_try_s: float
    values: list[str]


def read_status(admin: SqlBuilder, consumer: int) -> Steps[list[OutageStatus]]:
    """Returns one entry for each handler that has a tripped circuit, has failed since its last success, or has a message that
    keeps failing while others succeed. The entry describes the handler's worst circuit."""
    circuits = yield from read(admin, consumer)
    waited_s = (yield from read_failing_keys(admin, consumer, BLIP_S)) if circuits.by_name else {}
    outages: dict[str, OutageStatus] = {}
    ranks = list(_STATUS_NAMES)
    for name, circuit in sorted(circuits.by_name.items(), key=lambda pair: (ranks.index(pair[1].state), pair[1].since_s)):
        handler, value = split_circuit_name(name)
        if circuit.is_tripped or circuit.keys or handler in waited_s:
            first: OutageStatus = {
                "name": handler,
                "system": circuit.system,
                "state": _STATUS_NAMES[circuit.state],
                "age_s": rounded(max(waited_s.get(handler, 0.0), circuits.now_s - circuit.since_s)),
                "next_try_s": rounded(max(0.0, circuit.next_s - circuits.now_s)),
                "values": [],
            }
            values = outages.setdefault(handler, first)["values"]
            if value is not None and len(values) < _VALUES_MAX:
                values.append(value)
    return sorted(outages.values(), key=itemgetter("name"))
