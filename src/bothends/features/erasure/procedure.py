"""Runs an erasure from its first search to its result, for ``bothends.erase`` and for the command of that name."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from uuid import UUID

from bothends.admin.console import COMMAND_LIMIT_S, AdminSession, actor
from bothends.core.display import amount, shown
from bothends.engine.repairs.audit import AuditActor
from bothends.errors import ConfigError, ErasureIncomplete
from bothends.features.erasure import removal
from bothends.features.erasure.out_of_reach import out_of_reach
from bothends.features.erasure.result import ErasedRowCount, ErasureProblem, ErasureResult, UnhandledMessageToErase
from bothends.features.erasure.search import ErasureKeySearch
from bothends.features.erasure.survey import KeysToErase
from bothends.service import Service
from bothends.service.application import observed


def erase(
    services: Service | Iterable[Service],
    *keys: str | bytes | int | UUID,
    topic: str | None = None,
    keep_topics: Iterable[str] = (),
    unhandled: bool = False,
    shared: bool = False,
    newest: int | None = None,
    dry_run: bool = False,
    by: str | None = None,
    reason: str = "",
) -> ErasureResult:
    """Permanently erases the data that is stored for these ``keys``, such as a customer's id, as ``bothends erase`` does.

    ``services`` are all services of the application. ``topic`` limits the keys to one topic, and ``keep_topics`` are left as
    they are. With ``unhandled``, messages that have not taken effect are discarded; otherwise they prevent the erasure. With
    ``shared``, records are blanked even in a broker that another application reads. ``newest`` limits the search to that many
    records of each partition. ``dry_run`` only searches. ``by`` and ``reason`` go into the audit log.

    The call blocks while it reads whole tables and topics, and uses connections of its own, so make it outside a transaction.

    Raises ErasureIncomplete if the erasure is not complete; a dry run returns its ``problems`` instead.
    Raises ConfigError for invalid arguments, and another BothendsError if a database cannot be used or a resend is running.
    """
    listed = [services] if isinstance(services, Service) else list(dict.fromkeys(services))
    if not listed or not all(isinstance(service, Service) for service in listed):
        raise ConfigError("the first argument of erase must be a Service, or a list of the application's services")
    if newest is not None and newest < 1:
        raise ConfigError(f"newest must be at least 1, not {newest}; leave it out to read all records")
    target = KeysToErase(map(_encoded, keys), topic, [keep_topics] if isinstance(keep_topics, str) else keep_topics)
    with closing(AdminSession(observed(*listed), COMMAND_LIMIT_S)) as console:
        erasure = KeyErasure(ErasureKeySearch(console, target, newest, shared=shared), unhandled=unhandled, dry_run=dry_run)
        if erasure.has_work:
            erasure.carry_out(actor(by, reason))
        result = erasure.result()
    if result.problems and not dry_run:
        raise ErasureIncomplete(". ".join(f"{problem.what}; {problem.fix}" for problem in result.problems), result)
    return result


def _encoded(key: object) -> bytes:
    """Returns a key as the outbox stores it."""
    if isinstance(key, bytes):
        return key
    if isinstance(key, bool) or not isinstance(key, (str, int, UUID)):
        raise ConfigError(f"a key must be a str, bytes, an int or a UUID, not a {type(key).__name__}; pass a list as *keys")
    if key == "":
        raise ConfigError('a key cannot be an empty text; write the empty key as b""')
    return str(key).encode(errors="surrogateescape")


class KeyErasure:
    """One erasure. Creating it searches for the keys, and changes nothing. With ``unhandled``, it may discard messages that
    have not taken effect."""

    def __init__(self, search: ErasureKeySearch, *, unhandled: bool, dry_run: bool) -> None:
        self._search = search
        self.found = self._left = search.survey()
        self._given_up: list[UnhandledMessageToErase] = []
        self._obstacle = _find_obstacle(self.found.unhandled, may_give_up=unhandled)
        self._proceeds = self._obstacle is None and not dry_run

    @property
    def has_work(self) -> bool:
        """Whether ``carry_out`` must be called."""
        return self._proceeds and not self.found.is_empty

    @property
    def rows(self) -> list[ErasedRowCount]:
        return [ErasedRowCount(*place, count) for place, count in self.found.counts().items()]

    def carry_out(self, who: AuditActor, advance: Callable[[], object] = lambda: None) -> None:
        self._search.advance = advance
        self._given_up, self._left = removal.erase(self._search, self.found, who)

    def result(self) -> ErasureResult:
        search = self._search
        problems = list(dict.fromkeys([*self._passing_problems(), *self._lasting_problems()]))
        return ErasureResult(
            erased=self._proceeds and not problems,
            problems=problems,
            rows=self.rows,
            not_found=[str(shown(key)) for key in search.target.keys if key not in search.seen],
            given_up=self._given_up,
            unhandled=self._left.unhandled,
            task_calls=list(self._left.calls.values()),
            caused=self._left.caused,
            out_of_reach=out_of_reach(search, has_erased=self._proceeds),
        )

    def _passing_problems(self) -> Iterator[ErasureProblem]:
        if self._obstacle is not None:
            yield self._obstacle
        elif self._proceeds and not self._left.is_empty:
            yield ErasureProblem(
                "the erasure is not complete: a relay, a worker or the application changed the data in the meantime",
                "erase the keys again",
            )
        if unread := next((scanned for scanned in self._search.topics.values() if scanned.error is not None), None):
            yield ErasureProblem(
                f"the erasure may not be complete: the event IDs in topic {unread.topic} cannot be read ({unread.error})",
                "erase the keys again when the broker is available",
            )

    def _lasting_problems(self) -> Iterator[ErasureProblem]:
        topics = self._search.topics.values()
        yield from (scanned.access.obstacle for scanned in topics if scanned.matches and scanned.access.obstacle)
        if cut := sorted({scanned.topic for scanned in topics if scanned.is_cut}):
            yield ErasureProblem(
                f"the older records of {', '.join(cut)} were not searched, so a new consumer or a replay may handle them",
                "erase the keys again without --newest",
                is_lasting=True,
            )
        if calls := len(self._left.calls):
            yield ErasureProblem(
                f"not erased: {amount(calls, 'task call')} with a key in the arguments or the result",
                "the text may match by coincidence; review the listed calls, and erase the relevant ones with --key ID",
                is_lasting=True,
            )
        if doubtful := self._left.doubtful:
            yield ErasureProblem(
                f"not erased: {amount(len(doubtful), 'event')} without a key, whose cause may be somebody else's event",
                "review the listed events now, since they may not be listed again; erase the relevant ones with --key ID",
                is_lasting=True,
            )
        if caused := sum(event.contains is not None and event.id not in doubtful for event in self._left.caused):
            yield ErasureProblem(
                f"not erased: {amount(caused, 'caused event')} with another key, and an erased key in the content",
                "review the listed events; erase their keys too, or exclude their topic with --keep-topic",
                is_lasting=True,
            )


def _find_obstacle(unhandled: list[UnhandledMessageToErase], *, may_give_up: bool) -> ErasureProblem | None:
    stuck = [message.stuck for message in unhandled if message.stuck]
    if may_give_up and stuck:
        return ErasureProblem(f"nothing was erased: {amount(len(stuck), 'message')} cannot be abandoned right now", stuck[0])
    if not may_give_up and unhandled:
        return ErasureProblem(
            f"nothing was erased: found {amount(len(unhandled), 'unhandled message')}",
            "wait until they are handled, or add --unhandled to erase them without handling them",
        )
    return None
