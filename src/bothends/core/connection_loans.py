"""Decides which handler gets which of a process's connections. This is a pure state machine: it has no lock, reads no clock and
never waits.

    ask ─▶ waiting ─▶ lent ─▶ give_back ─▶ idle ─▶ lent again, or closed
                       └────▶ write_off: the borrower has closed it, or was abandoned with it

A loan may come without a connection, and its borrower then opens one. Connections of all kinds (for plain functions, for
coroutines, for an ORM) share one count, so an idle one is closed to make room for another kind.

A loan cannot be taken back, and a consumer that runs into a locked table fills all its loans before any of them looks slow. So
the last connections under a limit are reserved in advance (``ConnectionAllocator._would_take_reserve``).
"""

import enum
import math
from collections import deque
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from bothends.core.backoff import Backoff

THREADS = 4
"""Messages that a consumer handles at once if ``concurrency`` is not given; 1 on SQLite, which has one writer at a time."""
SHARED = 8
"""Connections that the handlers of a process share, unless the setting ``connections`` gives another number."""
OTHER_CONNECTIONS = 10
"""Most connections of a worker process with a relay, besides those of its handlers."""
WITH_OWN_ORM_CONNECTION = 2
"""Connections that one loan can take: Django opens its own for a run's ``on_commit`` callbacks, before the loan ends."""
STARVED_S = 1.0
"""Seconds in which no shared connection has come back, after which a consumer that holds none gets an extra one."""
IDLE_S = 30.0
"""Seconds after which an idle connection is closed, unless it is the last of its kind."""
RESERVED_SHARE = 0.25
"""The largest share of a connection limit that is reserved for other consumers."""
SLOW_S, QUICK_LOANS = 5.0, 20
"""A consumer is *slow* once it has kept a connection for ``SLOW_S`` seconds, and until it has ended ``QUICK_LOANS`` shorter
loans in a row. One short loan proves nothing, because recording a timeout is quick too."""
_HELD_S, _SWAP_S = 0.25, 0.375
"""Seconds by which a consumer's turn is delayed: ``_HELD_S`` for each connection that it holds, and ``_SWAP_S`` if a connection
would have to be opened for it while one of another kind is idle. The second delay stops the kinds from closing each other's
connections in turn."""
_BEGUN_S = 1.0
"""Seconds of head start that work already begun gets over new work, if its consumer holds no connection. Begun work occupies a
thread, so without this a wave of messages for many consumers would start a thread for each consumer."""
_REFUSED_AGAIN = Backoff(1.0, 60.0)


class ConnectionLoanCountLimits(NamedTuple):
    """Limits how many database connections are lent to handlers at once.

    ``shared`` is the usual limit. Consumers that would otherwise starve get extra connections, up to a total of
    ``with_extras``. ``most`` limits all loans, including those with ``ConnectionLoanPurpose.OWN``.
    """

    shared: int
    with_extras: float
    most: float


def budget(setting: int | None, limit: float, each: int = 1) -> ConnectionLoanCountLimits:
    """Returns the connection budget for ``setting``, the value of the setting ``connections``.

    Without a setting, the budget stays below ``limit``, the database role's connection limit: handlers use at most half of it,
    unless ``concurrency`` asks for more. If a loan can take ``each`` connections, as many connections are left free as there
    are loans.
    """
    if setting is not None:
        return ConnectionLoanCountLimits(setting, setting, setting)
    most = max(1, limit - OTHER_CONNECTIONS)
    half = most if math.isinf(most) else max(1, most // (each + 1))
    return ConnectionLoanCountLimits(int(min(SHARED, half)), half, most)


class ConnectionLoanPurpose(enum.IntEnum):
    """What a borrowed database connection is needed for. A consumer's requests are granted in this order."""

    OWN = 0
    """A transaction of a consumer with an explicit ``concurrency``. It does not count among the shared loans."""
    FINISH = 1
    """Work whose handler has begun."""
    BEGIN = 2


class ConnectionLoanState(enum.Enum):
    WAITING = "waiting"
    LENT = "lent"
    OVER = "over"


@dataclass(eq=False, slots=True)
class ConnectionLoan[L]:
    """One request for a database connection, from the wait until the connection is returned. Only ``ConnectionAllocator``
    changes it."""

    consumer: Hashable
    kind: Hashable
    need: ConnectionLoanPurpose
    asked_s: float
    state: ConnectionLoanState = ConnectionLoanState.WAITING
    connection: L | None = None
    """The lent connection, or None if the borrower must open one."""
    idle_s: float = 0.0
    """For how long the connection was idle before this loan."""
    lent_s: float = math.inf


@dataclass(eq=False, slots=True)
class _ConsumerConnectionLoans[L]:
    """One consumer's waiting connection requests, and how many connections it holds. Exists only while it has either."""

    waiting: tuple[deque[ConnectionLoan[L]], ...] = field(default_factory=lambda: (deque(), deque(), deque()))
    """One queue for each ``ConnectionLoanPurpose``."""
    holds: int = 0
    served_s: float = -math.inf


class _IdleConnection[L](NamedTuple):
    connection: L
    kind: Hashable
    since_s: float


class ConnectionAllocator[L]:
    """Shares a process's database connections fairly among its consumers, within a budget.

    After each call, the caller must wake the borrowers in ``granted``, close the connections in ``closing``, and empty both
    lists. Times are seconds of one monotonic clock.
    """

    def __init__(self, limits: ConnectionLoanCountLimits) -> None:
        self.budget = limits
        self.consumer_count = 0
        """How many consumers may ask for connections. The caller keeps it up to date."""
        self.granted: list[ConnectionLoan[L]] = []
        self.closing: list[L] = []
        self._accounts: dict[Hashable, _ConsumerConnectionLoans[L]] = {}
        self._holders: set[Hashable] = set()
        """The consumers that hold a connection."""
        self._slow: dict[Hashable, int] = {}
        """The slow consumers, each with the number of short loans after which it is no longer slow."""
        self._waiting = 0
        self._lent: set[ConnectionLoan[L]] = set()
        self._shared = 0
        """How many loans in ``_lent`` count against the shared budget."""
        self._idle: list[_IdleConnection[L]] = []
        """The idle connections, longest idle first."""
        self._moved_s = -math.inf
        """When a shared loan last began or ended."""
        self.ceiling = math.inf
        """A temporary limit on connections. It is set when the server refuses one, and lasts until ``_ceiling_until_s``."""
        self._ceiling_until_s = 0.0
        self._refusals = 0

    def __len__(self) -> int:
        """Returns the number of connections that are open, or being opened."""
        return len(self._lent) + len(self._idle)

    def connections(self) -> list[L]:
        idle_connections = [idle.connection for idle in self._idle]
        return idle_connections + [loan.connection for loan in self._lent if loan.connection is not None]

    def longest_waits_s(self, now_s: float) -> dict[Hashable, float]:
        """Returns how long the oldest connection request has waited, for each consumer that has one."""
        return {
            consumer: max(now_s - loans[0].asked_s for loans in account.waiting if loans)
            for consumer, account in self._accounts.items()
            if any(account.waiting)
        }

    def lent(self) -> list[ConnectionLoan[L]]:
        return list(self._lent)

    # Borrowers

    def ask(self, consumer: Hashable, kind: Hashable, need: ConnectionLoanPurpose, now_s: float) -> ConnectionLoan[L]:
        """Queues a request for a connection and returns its loan, which is granted at once if the budget allows."""
        loan = ConnectionLoan[L](consumer, kind, need, now_s)
        self._queue(loan).append(loan)
        self._grant(now_s)
        return loan

    def opened(self, loan: ConnectionLoan[L], connection: L, now_s: float) -> None:
        """Records the connection that the borrower has opened for ``loan``."""
        loan.connection = connection
        # The ceiling was lifted, and a whole further backoff pause has passed without a refusal. Only now restart the backoff.
        # If any successful connect reset it, a server that stays at its limit would be tried again every second.
        if math.isinf(self.ceiling) and now_s > self._ceiling_until_s + _REFUSED_AGAIN.after(self._refusals):
            self._refusals = 0
        self._grant(now_s)

    def refused(self, loan: ConnectionLoan[L], now_s: float) -> bool:
        """Records that the borrower could not open a connection, and returns whether the loan was queued again.

        If other connections are open, the loan waits for one of them, and the process gives up one connection for a while so
        that other clients can connect. If none is open, the failure is an outage and the loan ends.
        """
        count = len(self.connections())
        if loan.state is not ConnectionLoanState.LENT or not count:
            self.write_off(loan, now_s)
            return False
        # Several borrowers can be refused at the same moment. Only the first refusal lengthens the pause; otherwise a single
        # burst would count as many failures in a row.
        if math.isinf(self.ceiling):
            self._refusals += 1
            self._ceiling_until_s = now_s + _REFUSED_AGAIN.after(self._refusals)
        self.ceiling = min(self.ceiling, max(1, count - 1))
        self._end(loan, now_s)
        loan.state = ConnectionLoanState.WAITING
        # The loan has already had its turn, so it goes to the front. At the back, newer requests would overtake it.
        self._queue(loan).appendleft(loan)
        self._grant(now_s)
        return True

    def give_back(self, loan: ConnectionLoan[L], now_s: float) -> None:
        """Ends a loan and keeps its connection for reuse, or cancels the request if it still waits. The connection must be in
        the state in which it was lent. Calling this twice is harmless."""
        if loan.state is ConnectionLoanState.LENT and loan.connection is not None:
            self._idle.append(_IdleConnection(loan.connection, loan.kind, now_s))
        self.write_off(loan, now_s)

    def write_off(self, loan: ConnectionLoan[L], now_s: float) -> None:
        """Ends a loan without reusing its connection, or cancels the request if it still waits. The borrower must close the
        connection. Calling this twice is harmless."""
        if loan.state is not ConnectionLoanState.OVER:
            self._end(loan, now_s)
            # No connection is left. Either the refusals were an outage, or the server's limit is no longer reached. Keeping the
            # ceiling would needlessly limit the process when it connects again.
            if not self:
                self.ceiling = math.inf
                self._refusals = 0
            self._grant(now_s)

    # Called by the host

    def tick(self, now_s: float) -> None:
        """Closes connections that have been idle for ``IDLE_S``, and grants extra connections to starved consumers. Must be
        called about once a second."""
        if now_s >= self._ceiling_until_s:
            self.ceiling = math.inf
        self._grant(now_s)
        # The newest idle connection of each kind stays open, so the first message after a quiet period need not connect.
        newest_of_kind = {idle.kind: idle for idle in self._idle}
        for idle in [idle for idle in self._idle if now_s - idle.since_s >= IDLE_S and newest_of_kind[idle.kind] is not idle]:
            self._close(idle)

    def close_idle(self) -> None:
        while self._idle:
            self._close(self._idle[0])

    # Granting

    def _queue(self, loan: ConnectionLoan[L]) -> deque[ConnectionLoan[L]]:
        """Counts the loan as waiting, and returns the queue to which it must be added."""
        self._waiting += 1
        if (account := self._accounts.get(loan.consumer)) is None:
            account = self._accounts[loan.consumer] = _ConsumerConnectionLoans()
        return account.waiting[loan.need]

    def _end(self, loan: ConnectionLoan[L], now_s: float) -> None:
        account = self._accounts[loan.consumer]
        if loan.state is ConnectionLoanState.WAITING:
            account.waiting[loan.need].remove(loan)
            self._waiting -= 1
        else:
            self._lent.remove(loan)
            account.holds -= 1
            if not account.holds:
                self._holders.remove(loan.consumer)
            if now_s - loan.lent_s >= SLOW_S:
                self._slow[loan.consumer] = QUICK_LOANS
            elif loan.consumer in self._slow and (left := self._slow.pop(loan.consumer) - 1):
                self._slow[loan.consumer] = left
            if loan.need is not ConnectionLoanPurpose.OWN:
                self._shared = self._shared - 1
                self._moved_s = now_s
        loan.state = ConnectionLoanState.OVER
        if not account.holds and not any(account.waiting):
            del self._accounts[loan.consumer]

    def _grant(self, now_s: float) -> None:
        most = min(self.budget.most, self.ceiling)
        while self._waiting and len(self._lent) < most:
            if (best := min(self._candidates(most, now_s), key=_turn_of, default=None)) is None:
                break
            self._lend(best[1], most, now_s)
        while self._idle and len(self) > most:
            if len(self) <= self.budget.most and len(self.connections()) <= self.ceiling:
                # The excess consists only of connections that are still being opened. If an idle connection were closed now and
                # the server then refused those too, no connection would be left.
                break
            self._close(self._idle[0])

    def _candidates(self, most: float, now_s: float) -> Iterator[tuple[float, ConnectionLoan[L]]]:
        """Yields each consumer's next waiting loan, if the budget allows it, with the time of its turn. The earliest turn is
        granted first."""
        idle_kinds = {idle.kind for idle in self._idle}
        for account in self._accounts.values():
            own, finishing, beginning = account.waiting
            if not (loans := own or finishing or beginning):
                continue
            loan = loans[0]
            if loan.need is not ConnectionLoanPurpose.OWN and self._shared >= self.budget.shared:
                # The shared budget is used up, so only a consumer that holds nothing can get an extra connection. It counts as
                # starved when no shared loan has begun or ended for STARVED_S. But if a connection of another kind is idle, it
                # could be replaced, so only this request's own wait counts. Otherwise short loans of that other kind would keep
                # resetting the clock, and this request would never be served.
                is_starved = now_s - (loan.asked_s if idle_kinds else max(self._moved_s, loan.asked_s)) >= STARVED_S
                if account.holds or self._shared >= self.budget.with_extras or not (is_starved or loan.kind in idle_kinds):
                    continue
            if (account.holds or loan.consumer in self._slow) and self._would_take_reserve(loan, most):
                continue
            needs_swap = bool(idle_kinds) and loan.kind not in idle_kinds
            delay_s = account.holds * _HELD_S or (-_BEGUN_S if loan.need is ConnectionLoanPurpose.FINISH else 0.0)
            swap_delay_s = _SWAP_S if needs_swap else 0.0
            # A turn counts from the consumer's last grant at the earliest. Otherwise a consumer that queued many requests at
            # once could have all of them served before another consumer's first.
            yield max(loan.asked_s, account.served_s) + delay_s + swap_delay_s, loan

    def _would_take_reserve(self, loan: ConnectionLoan[L], most: float) -> bool:
        """Returns whether a loan would leave too few connections for other consumers. Its consumer holds one, or is slow.

        A further connection must leave one free for each consumer that holds any, but no more than ``RESERVED_SHARE`` of the
        limit, and no more than there are consumers without one. So one busy consumer gives up at most one connection. A first
        connection may come from that reserve, except that slow consumers together never hold all connections.
        """
        limit, used = most, len(self._lent)
        if loan.need is not ConnectionLoanPurpose.OWN and self.budget.with_extras - self._shared < limit - used:
            limit, used = self.budget.with_extras, self._shared
        if (left := limit - used - 1) >= RESERVED_SHARE * limit:
            return False
        if loan.consumer in self._holders:
            return left < min(len(self._holders), self.consumer_count - len(self._holders))
        # A connection that a quick consumer holds will come back. If it did not count as free, quick consumers that keep the
        # pool full would never leave this one a turn.
        return left < 1 < limit and self._holders <= self._slow.keys() and len(self._slow) < self.consumer_count

    def _lend(self, loan: ConnectionLoan[L], most: float, now_s: float) -> None:
        account = self._accounts[loan.consumer]
        account.waiting[loan.need].popleft()
        self._waiting -= 1
        if (idle := next((candidate for candidate in reversed(self._idle) if candidate.kind == loan.kind), None)) is not None:
            # Reuse the most recently returned connection. If they took turns, none would stay idle long enough to be closed.
            self._forget(idle)
            loan.connection = idle.connection
            loan.idle_s = now_s - idle.since_s
        elif self._idle and len(self) >= min(most, self.budget.shared + len(self._lent) - self._shared):
            # Only other kinds are idle, and the borrower's new connection would exceed the budget, so close the oldest.
            self._close(self._idle[0])
        loan.state = ConnectionLoanState.LENT
        loan.lent_s = now_s
        self._lent.add(loan)
        self._holders.add(loan.consumer)
        account.holds = account.holds + 1
        account.served_s = now_s
        if loan.need is not ConnectionLoanPurpose.OWN:
            self._shared = self._shared + 1
            self._moved_s = now_s
        self.granted.append(loan)

    def _forget(self, idle: _IdleConnection[L]) -> None:
        self._idle = [other for other in self._idle if other is not idle]

    def _close(self, idle: _IdleConnection[L]) -> None:
        self._forget(idle)
        self.closing.append(idle.connection)


def _turn_of(candidate: tuple[float, object]) -> float:
    return candidate[0]
