"""Registers relays, and shares the lanes among them."""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, NamedTuple

from bothends.core.relay_rules import OutboxCursor
from bothends.errors import StoreUnavailable
from bothends.stores.dialect import SqlBuilder
from bothends.stores.meta import IDENTITY
from bothends.stores.steps import Sql, Steps
from bothends.stores.timers.timer_rows import EVER_S, PROBE, due_in_s

OTHERS_MAX = 256
_OTHERS = f"select id, process from {{s}}.relays where id <> :me and process <> '' order by id limit {OTHERS_MAX}"
HAS_PAUSED = "exists (select 1 from {s}.relays where id <> :me and state = 'paused')"


def broker_stamp(url: str, cluster_id: str) -> str:
    """Returns the text that identifies a broker in the row ``meta.BROKER``: its URL scheme and cluster id."""
    return f"{url.partition('://')[0]}:{cluster_id}"


class RelayLeaseRenewalResult(NamedTuple):
    """What a relay learns from the statement that renews its lease: other relays, free lanes, and waiting work. The defaults
    make the relay find out with further statements."""

    others: Sequence[tuple[int, str]]
    """The other relays' registration numbers and process names, as ``RelayLeaseSteps.others`` returns them."""
    shares: tuple[int, int] | None = None
    """The numbers of live relays and free lanes, as ``RelayLeaseSteps.expire`` would return them. None if ``expire`` must be
    called."""
    has_aside: bool = True
    """False if no lane has a held row that blocks its key or has an operator's request, nor a delayed row that is due within a
    lease period."""
    timer_in_s: float | None = None
    """Seconds until the first timer that is due within a lease period, as ``TimerSteps.probe`` would return them."""
    has_paused: bool = False
    """Whether another relay's state is ``paused``. Without this, no relay hands its work over to this one."""


class ShownRelayState(NamedTuple):
    """What a relay has stored about itself at its latest renewal: see ``RelayLeaseSteps.renew``."""

    state: str
    detail: str
    source: str


class RelayLeaseSteps(ABC):
    """Step functions that register relays and share the lanes among them. All but ``rewind_all`` run outside a transaction.

    A relay's registration has a number, ``me``, that is never used again. It ends when the relay leaves, or when another relay
    finds that its lease has expired or its process has died. **Fencing:** once that is committed, no statement of ``me`` may
    change anything. A relay that was frozen until then will wake up and try.
    """

    _until: ClassVar[Mapping[str, str]] = {"lease_until": "{lease:lease_s}"}
    """The columns that hold a lease's expiry time, with the SQL for their new values."""
    _renewed: ClassVar[str] = ""
    """SQL that is appended to the statement that renews a lease."""

    def __init__(self, texts: SqlBuilder) -> None:
        self._texts = texts
        named = ("name", "pid", "host", "process", "wants", "source", "lease_s")
        self._register = (
            f"insert into {{s}}.relays ({', '.join((*named, *self._until))}) "
            f"values ({', '.join((*(f':{name}' for name in named), *self._until.values()))})"
        )
        self._renew = texts.write(
            f"update {{s}}.relays set {', '.join(f'{name} = {value}' for name, value in self._until.items())}, state = :state, "
            "detail = :detail, wants = :wants, source = :source, reason = :reason where id = :me" + self._renewed
        )

    def register(
        self,
        *,
        name: str,
        pid: int,
        host: str,
        lease_s: float,
        former: int | None,
        process: str = "",
        wants: str = "poll",
        source: str = "poll",
    ) -> Steps[int]:
        """Registers a relay with a lease of ``lease_s`` seconds, and returns the registration's number. Ends ``former``, an
        earlier registration of the same relay. ``process`` names the process for ``others``; ``wants`` and ``source`` are as in
        ``renew``."""
        if former is not None:
            yield from self.leave(former)
        made = yield from self._texts.change_returning(
            self._register,
            returning="id",
            name=name,
            pid=pid,
            host=host,
            process=process,
            wants=wants,
            source=source,
            lease_s=float(lease_s),
            **self._texts.lease_clock(),
        )
        return int(made.rows[0][0])

    def others(self, me: int) -> Steps[list[tuple[int, str]]]:
        """Returns the registration number and process name of up to 256 relays other than ``me``."""
        result = yield self._texts.sql(_OTHERS, me=me)
        return [(id, process) for id, process in result.rows]

    def states(self, me: int) -> Steps[list[ShownRelayState]]:
        """Returns the states of up to 256 relays other than ``me``."""
        query = f"select state, detail, source from {{s}}.relays where id <> :me order by id limit {OTHERS_MAX}"
        return [ShownRelayState(*row) for row in (yield self._texts.sql(query, me=me)).rows]

    def renew(
        self,
        me: int,
        *,
        lease_s: float,
        state: str,
        detail: str,
        wants: str = "poll",
        source: str = "poll",
        reason: str = "",
    ) -> Steps[bool]:
        """Extends the lease of relay ``me`` to ``lease_s`` seconds from now. Returns False if the registration has ended: its
        lanes then belong to other relays. Safe to repeat.

        The other arguments are shown to operators and other relays: ``state`` (ok, paused) with its ``detail``, the source that
        the relay was told to read (``wants``), the one that it reads (``source``: poll, wal, message or standby), and the
        ``reason`` if they differ. A standby wants no lanes.
        """
        done = yield Sql(
            self._renew,
            {
                "me": me,
                "lease_s": float(lease_s),
                "state": state,
                "detail": detail,
                "wants": wants,
                "source": source,
                "reason": reason,
            }
            | self._texts.lease_clock(),
        )
        return done.count == 1

    def renew_and_survey(
        self, me: int, timers_back_s: float = EVER_S, /, **renewal: Any
    ) -> Steps[RelayLeaseRenewalResult | None]:
        """Renews a relay's lease like ``renew``, and returns what it needs to know about other relays and waiting work; None if
        the registration has ended. A store may do this with one statement, which is then nearly all that an idle relay
        sends."""
        if not (yield from self.renew(me, **renewal)):
            return None
        query = (
            f"select {PROBE}, {HAS_PAUSED}, o.id, o.process from (select 1) one left join ({_OTHERS}) o on true order by o.id"
        )
        result = yield self._texts.sql(query, me=me, back_s=float(timers_back_s), ahead_s=float(renewal["lease_s"]))
        others = [(id, process) for *_, id, process in result.rows if id is not None]
        return RelayLeaseRenewalResult(others, timer_in_s=due_in_s(result.rows[0][0]), has_paused=bool(result.rows[0][1]))

    @abstractmethod
    def expire(self) -> Steps[tuple[int, int]]:
        """Ends the registrations of relays whose lease has expired, and frees their lanes. A lease that ends later than
        possible was written before the clock was set back, and counts as expired too. Returns the number of live relays that
        want lanes, and the number of free lanes. Any relay may call this at any time."""

    @abstractmethod
    def take(self, me: int, lanes: int) -> Steps[list[int]]:
        """Assigns up to ``lanes`` free lanes to relay ``me``, and returns their numbers. A lane belongs to one registration at
        most."""

    def give_up(self, me: int, lanes: Sequence[int]) -> Steps[None]:
        """Releases those of ``lanes`` that belong to relay ``me``. Safe to repeat."""
        query = "update {s}.relay_lanes set relay = null where relay = :me and lane {any:lanes}"
        yield self._texts.change(query, me=me, lanes=self._texts.values(lanes))

    @abstractmethod
    def leave(self, me: int) -> Steps[None]:
        """Ends the registration of relay ``me``, and frees its lanes at once. Safe to repeat."""

    @abstractmethod
    def cursors(self, lanes: int) -> Steps[dict[int, OutboxCursor]]:
        """Returns the last stored outbox cursor of each lane in the bit mask ``lanes``. A lane without a cursor begins before
        the first row.

        It is called after ``take`` has committed, so that it includes everything that the lane's former relay has settled.
        """

    @abstractmethod
    def identity(self) -> Steps[str]:
        """Returns a text that changes if the database was restored from a backup or a standby took over. Returns a constant if
        the database cannot detect that."""

    def is_current(self, identity: str) -> Steps[bool]:
        """Returns whether the relays' cursors were stored under this database ``identity``. If not, ``rewind_all`` must run
        first."""
        return (yield from self.stamp(IDENTITY, identity)) == identity

    def stamp(self, name: str, value: str) -> Steps[str]:
        """Stores ``value`` in the ``meta`` row ``name`` unless that row exists, and returns the row's value. Safe to repeat."""
        query = "insert into {s}.meta (name, value) values (:name, :value)"
        yield from self._texts.insert_new(query, unique="name", name=name, value=value)
        if (recorded := (yield from self.recorded(name))) is None:
            raise StoreUnavailable(
                "a row that was just written cannot be read back; if a proxy sends reads to a standby, exempt this database"
            )
        return recorded

    def recorded(self, name: str) -> Steps[str | None]:
        """Returns the value of the ``meta`` row ``name``, or None."""
        result = yield self._texts.sql("select value from {s}.meta where name = :name", name=name)
        return str(result.rows[0][0]) if result.rows else None

    def restamp(self, name: str, value: str) -> Steps[None]:
        """Replaces the value of the ``meta`` row ``name``, which must exist. Safe to repeat."""
        yield self._texts.change("update {s}.meta set value = :value where name = :name", name=name, value=value)

    @abstractmethod
    def rewind_all(self, name: str, identity: str) -> Steps[bool]:
        """Prepares relays to continue after a restore or failover has changed the database's ``identity``. Ends all
        registrations, and adjusts the cursors so that only events that were not published before are published. Events added
        since the change follow the older ones. Runs in the caller's transaction.

        Stores the identity in the ``meta`` row ``name``. Returns False if another relay has done this, or if no identity was
        stored.
        """
