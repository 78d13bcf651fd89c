"""Reads what an operator wants to resend, on the command line or in the dashboard, and describes what that would do."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from bothends.admin.console import AdminDatabase, AdminSession
from bothends.admin.past_times import parse_past_time
from bothends.base.config.resolving import need_source
from bothends.core.display import parse
from bothends.core.gaps import ranges_of
from bothends.core.times import rfc3339
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.features.lost_events.resend import ResendDeliveryOptions
from bothends.features.lost_events.resend_selection import ResendCriteria, SelectedResendEvents, select_events
from bothends.service.verifiable import cannot_verify
from bothends.stores.lost_events import kept_events
from bothends.stores.steps import run

_NAMED_MAX = 10_000


class OperatorResendInput(NamedTuple):
    """What an operator wants to resend, as typed."""

    service: str | None = None
    source: str | None = None
    topic: str | None = None
    since: str | None = None
    until: str | None = None
    keys: Sequence[str] = ()
    ids: Sequence[str] = ()
    manifests: str | None = None


def addressees(names: Sequence[str], *, everyone: bool) -> list[str] | None:
    """Returns the consumers that a resend is for, or None for all, as ``ResendDeliveryOptions.to``. Raises ConfigError unless
    exactly one of ``names`` and ``everyone`` is given."""
    if bool(names) == everyone:
        raise ConfigError("a resend is either for named consumers or for all; give --for CONSUMER, or --all-consumers")
    return [part.strip() for name in names for part in name.split(",")] or None


def find(
    console: AdminSession, request: OperatorResendInput, searched: Callable[[int], object] = lambda _: None
) -> list[tuple[AdminDatabase, SelectedResendEvents]]:
    """Returns each database's selection of the kept events that match a resend request. The caller must close each selection.
    Raises ConfigError for an invalid value, and OperatorTargetNotFound if nothing matches."""
    selections: list[tuple[AdminDatabase, SelectedResendEvents]] = []
    try:
        for database, criteria in list(_parse_criteria(console, request)):
            selection = select_events(database.store, partial(run, executor=database.connection), criteria, searched)
            selections.append((database, selection))
        if not (matching := [pair for pair in selections if pair[1].plan.counts() or any(pair[1].manifests.values())]):
            oldest = min((selection.oldest for _, selection in selections if selection.oldest is not None), default=None)
            if oldest is None:
                why = "no events are kept: outbox_keep= applies only to events that are published after it was set"
            else:
                why = (
                    f"the oldest was published at {rfc3339(oldest)}: check the topic, times, keys and ids. A restored "
                    "database no longer has the events that it published after its backup"
                )
            raise OperatorTargetNotFound(f"no kept event matches; {why}")
    except BaseException:
        for _, selection in selections:
            selection.close()
        raise
    for pair in selections:
        if pair not in matching:
            pair[1].close()
    return matching


def _parse_criteria(console: AdminSession, request: OperatorResendInput) -> Iterator[tuple[AdminDatabase, ResendCriteria]]:
    services = [service for service in console.app.chosen(request.service) if request.source in (None, service.source)]
    if not services:
        raise ConfigError(
            f"{console.app.name} has no service with the source {request.source!r}; run this command in the "
            "application that publishes these events"
        )
    if len(request.keys) + len(request.ids) > _NAMED_MAX:
        raise ConfigError(f"more than {_NAMED_MAX} keys and ids; choose by topic and time instead")
    for id in request.ids:
        if id.encode(errors="replace").decode() != id:
            raise ConfigError(f"the id {id[:100]!a} is not valid UTF-8; copy it from `bothends missing list`")
    places = list(dict.fromkeys((console.database(service), service.source) for service in services))
    places = [
        (database, source) for database, source in places if source in database.ask(kept_events.keeps(database.store.admin))
    ]
    if not places:
        raise ConfigError(
            f"{', '.join(service.name for service in services)} has kept no published events; give the Service "
            "outbox_keep=timedelta(days=7), and start its relay"
        )
    if request.manifests is not None and (request.topic is None or len(places) > 1):
        raise ConfigError(
            "each topic of each source and database numbers its own manifests; give --topic, and --source or --service"
        )
    for database, source in places:
        now_s = database.ask(kept_events.now_s(database.store.admin))
        of_source = [service for service in services if service.source == source]
        by_message = any(need_source(console.app.settings[service.name]) == "message" for service in of_source)
        criteria = ResendCriteria(
            source,
            request.topic and request.topic.strip(),
            parse_past_time(request.since, now_s),
            parse_past_time(request.until, now_s),
            frozenset(map(parse, request.keys)),
            frozenset(request.ids),
            _parse_manifest_numbers(request.manifests),
            by_message,
        )
        yield database, criteria


def _parse_manifest_numbers(text: str | None) -> list[tuple[int, int]]:
    try:
        return [] if text is None else ranges_of(text)
    except ValueError:
        raise ConfigError(
            f"{str(text)[:100]!r} is not a valid list of manifests; write their numbers as `bothends health` does: 5-7,9"
        ) from None


def report(console: AdminSession, selections: Sequence[SelectedResendEvents], options: ResendDeliveryOptions) -> dict[str, Any]:
    """Summarises a planned resend: the numbers of events and manifests by topic, what was requested but is not kept, and
    ``notes`` on the risks."""
    topics = [
        {
            "source": selection.criteria.source,
            "topic": topic,
            "events": counts.get(topic, 0),
            "manifests": sum(last - first + 1 for first, last in selection.manifests.get(topic, ())),
        }
        for selection in selections
        for counts in [selection.plan.counts()]
        for topic in sorted(counts.keys() | selection.manifests.keys())
    ]
    topics = [entry for entry in topics if entry["events"] or entry["manifests"]]
    notes = [
        f"{selection.criteria.source} has kept nothing from before {rfc3339(selection.oldest)}"
        for selection in selections
        if selection.oldest is not None and selection.criteria.since is not None and selection.criteria.since < selection.oldest
    ]
    notes += [
        f"{selection.criteria.source} did not keep events for a while, so events from before that gap count as late"
        for selection in selections
        if selection.oldest is not None and max(selection.oldest, selection.criteria.since or 0.0) < selection.whole_since
    ]
    names = {name for consumer in console.app.declared() for name in (consumer.name, *console.names(consumer))}
    notes += [
        f"{console.app.name} does not declare {name}: if that is misspelt, every consumer drops the resent events"
        for name in options.to or ()
        if name not in names
    ]
    for consumer in console.app.declared():
        addressed = options.to is None or not {consumer.name, *console.names(consumer)}.isdisjoint(options.to)
        reads = any(entry["topic"] in consumer.topics for entry in topics)
        if addressed and reads and not consumer.built_in and (why := cannot_verify(consumer)):
            notes.append(
                f"{console.app.full_name(consumer)} turns each resent event that it cannot recognise into a dead letter: {why}"
            )
    notes.append("other programs and inbox.add see the resent events as ordinary duplicates, whichever consumer they are for")
    not_kept = [item for item in selections[0].not_kept if all(item in other.not_kept for other in selections)]
    return {
        "events": sum(int(str(entry["events"])) for entry in topics),
        "topics": topics,
        "for": options.to,
        "not_kept": not_kept,
        "notes": notes,
    }
