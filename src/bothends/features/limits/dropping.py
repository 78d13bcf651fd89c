"""Drops a consumer's parked messages that have not begun to run, one page in each transaction."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial

from bothends.admin.console import AdminDatabase
from bothends.admin.consumer_reader import reader_of
from bothends.admin.keys import ConsumerReplyOutboxPair
from bothends.base.codecs.erased import NOT_BEGUN_REPLY
from bothends.base.codecs.requests import REPLY_TO
from bothends.core import consequences
from bothends.core.display import shown
from bothends.core.limits import AppliedLimit
from bothends.core.times import rfc3339
from bothends.engine.handling.transactions.delivery import DecodeStatus, Delivery, read_stored
from bothends.engine.repairs.audit import AuditActor, audit, consumer_row
from bothends.engine.repairs.errors import OperatorCommandRefused
from bothends.features.limits.uses import find_applicable_limits, find_circuit_use
from bothends.service.requests.reply_rows import reply_row
from bothends.stores.common.sequences import VersionedEntityKey
from bothends.stores.lost_events.kept_events import now_s
from bothends.stores.operations import dropped_rows
from bothends.stores.rows import ParkedOrDeadMessage
from bothends.stores.steps import Steps

LISTED_MAX = 100
WHY_LEFT = {
    "begun": (
        "an attempt has started, and its outcome may be unknown; let it finish, or skip the message with `bothends keys skip`"
    ),
    "undo": "a saga needs this compensation",
    "busy": "a worker is handling its key right now; run this command again, if necessary after `bothends consumers pause`",
    "unreadable": (
        "this application cannot read its value or version; run the command with the application that the newest workers use"
    ),
    "version_gap": "an earlier version of its entity is not handled yet; run this command again afterwards",
}
_Page = dict[ParkedOrDeadMessage, Delivery]


@dataclass
class ParkedDropReport:
    """Counts the parked messages that were dropped and left, or would be in a dry run. ``listed`` has the first ``LISTED_MAX``
    messages that were left for each reason."""

    dropped: int = 0
    answered: int = 0
    left: Counter[str] = field(default_factory=Counter)
    listed: list[dict[str, str]] = field(default_factory=list)


class ParkedMessageDropper:
    """Drops the messages that are parked at a consumer when this object is created, optionally only those with one limit or
    circuit ``value``. Raises OperatorCommandRefused for a consumer that receives replies, which must not be lost."""

    def __init__(self, database: AdminDatabase, name: str, receiver: ConsumerReplyOutboxPair | None, value: str | None) -> None:
        if receiver is None:
            raise OperatorCommandRefused(f"this application does not declare {name}; pass the application that does with --app")
        if receiver.declared.is_bare:
            raise OperatorCommandRefused(
                f"{name} receives answers, which must not be lost; to end a saga, run `bothends sagas abort` "
                f"({consequences.ABORT})"
            )
        self._database = database
        self._store = database.store
        self._row = database.ask(consumer_row(self._store.admin, name))
        self._consumer = database.ask(reader_of(self._store.admin, receiver.declared, self._row)).consumer
        self._outbox = receiver.outbox
        self._digest = None if value is None else AppliedLimit.of_value("", value, is_secret=True).digest
        self.matches = Counter[AppliedLimit]()
        """The number of messages with the given value, by the first limit or circuit that uses it. Filled in by the dry run."""
        self._simulated: dict[VersionedEntityKey, int] = {}
        """The versions that entities would have reached in the dry run."""
        self.parked, self._last_position = database.ask(dropped_rows.extent(self._store.admin, self._row.id))

    def dry_run(self, advance: Callable[[int], object]) -> ParkedDropReport:
        report = ParkedDropReport()
        for page in self._pages(advance, self.matches):
            self._count(report, page, self._database.ask(self._decide(page, is_dry=True)))
        return report

    def run(self, planned: ParkedDropReport, actor: AuditActor, advance: Callable[[int], object]) -> ParkedDropReport:
        """Drops the messages, and returns the counts. Writes the audit row first, so that an interrupted command is audited
        too."""
        labels = {use.label for use in self.matches}
        value = labels.pop() if len(labels) == 1 and all(labels) else f"sha256:{self._digest}"
        target = self._row.name if self._digest is None else f"value {value} of {self._row.name}"
        detail = {"messages": planned.dropped, "left": dict(planned.left)}
        self._database.transact(partial(audit, self._store.admin, actor, "consumers drop", target, detail))
        report = ParkedDropReport()
        for page in self._pages(advance, Counter()):
            self._count(report, page, self._database.transact(partial(self._drop, page)))
        return report

    def _pages(self, advance: Callable[[int], object], matches: Counter[AppliedLimit]) -> Iterator[_Page]:
        """Yields the selected parked messages in pages. Decodes them outside of any transaction, since that runs the
        application's code."""
        after = None
        while read := self._database.ask(self._read(after)):
            after = read[-1].stored
            page = {
                delivery.stored: delivery
                for delivery in read
                if delivery.stored is not None and self._is_selected(delivery, matches)
            }
            if page:
                yield page
            advance(len(read))

    def _read(self, after: ParkedOrDeadMessage | None) -> Steps[list[Delivery]]:
        rows = yield from dropped_rows.page(self._store.admin, self._row.id, after, self._last_position)
        return [read_stored(self._consumer, stored) for stored in rows]

    def _is_selected(self, delivery: Delivery, matches: Counter[AppliedLimit]) -> bool:
        """Returns whether a message has the value to drop. An undecodable message may have it, so it is selected and later
        listed as left."""
        if self._digest is None or delivery.decoded is not DecodeStatus.RUN:
            return True
        uses = [*find_applicable_limits(self._consumer, delivery), find_circuit_use(self._consumer, delivery)]
        matching = [use for use in uses if use is not None and use.digest == self._digest]
        matches.update(matching[:1])
        return bool(matching) or delivery.decoded is not DecodeStatus.RUN

    def _drop(self, page: _Page) -> Steps[dict[ParkedOrDeadMessage, str]]:
        """Drops the page's messages, and sends a failure reply for each dropped request. Returns the reason for each message
        that was left."""
        admin = self._store.admin
        heads = yield from dropped_rows.lock_idle_keys(admin, self._row.id, {stored.queue for stored in page})
        idle = {stored: delivery for stored, delivery in page.items() if stored.queue in heads}
        left = dict.fromkeys(page.keys() - idle.keys(), "busy") | (yield from self._decide(idle, is_dry=False))
        if dropped := [stored for stored in page if stored not in left]:
            yield from dropped_rows.delete(admin, self._row.id, dropped, heads)
        if requests := [stored for stored in dropped if self._is_request(page[stored])]:
            reply = partial(reply_row, reply=NOT_BEGUN_REPLY, now=rfc3339((yield from now_s(admin))))
            source, allowed = self._consumer.service.source, self._consumer.reply_to
            rows = [
                reply(request.id, dict(page[request].record.headers), source=source, allowed=allowed) for request in requests
            ]
            if addressed := [row for row in rows if row is not None]:
                yield from self._outbox.add(addressed)
        return left

    def _decide(self, page: _Page, *, is_dry: bool) -> Steps[dict[ParkedOrDeadMessage, str]]:
        """Returns the reason for each message that must not be dropped. Marks the entity versions of the other messages as
        handled, since later versions would otherwise wait for them."""
        parked = [(stored.id, stored.position) for stored in page]
        waiting = yield from dropped_rows.not_begun(self._store, self._row.id, parked)
        has_order = self._consumer.sequenced and self._consumer.gap != "pass"
        left = {}
        for stored, delivery in page.items():
            if stored.position not in waiting:
                left[stored] = "begun"
            elif stored.id.endswith(".undo") and self._is_request(delivery):  # see ``core.sagas.message_id``
                left[stored] = "undo"
            elif delivery.decoded is not DecodeStatus.RUN and (has_order or self._digest is not None):
                left[stored] = "unreadable"
        versions = {
            stored: delivery.sequence
            for stored, delivery in page.items()
            if delivery.sequence is not None and stored not in left
        }
        if has_order and versions:
            sequences = self._store.sequences
            before = yield from (sequences.read if is_dry else sequences.lock)(self._row.id, [e for e, _ in versions.values()])
            reached = self._simulated if is_dry else {}
            for stored, (entity, version) in sorted(versions.items(), key=lambda pair: pair[1]):
                if version > (latest := reached.get(entity, before[entity])) + 1:
                    left[stored] = "version_gap"
                elif version > latest:
                    reached[entity] = version
            if not is_dry:
                yield from sequences.advance(self._row.id, reached)
        return left

    def _is_request(self, delivery: Delivery) -> bool:
        is_command = delivery.handler is None or delivery.handler.event.command
        return is_command and REPLY_TO in dict(delivery.record.headers)

    def _count(self, report: ParkedDropReport, page: _Page, left: dict[ParkedOrDeadMessage, str]) -> None:
        for stored, delivery in page.items():
            if (why := left.get(stored)) is None:
                report.dropped += 1
                report.answered += self._is_request(delivery)
                continue
            report.left[why] += 1
            if report.left[why] <= LISTED_MAX:
                report.listed.append({"why": why, "key": shown(stored.queue.key) or "", "id": stored.id, "type": stored.type})
