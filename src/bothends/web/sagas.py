"""Reads the data of the dashboard's saga pages from the database, without running any saga handler."""

from collections import Counter
from collections.abc import Iterator
from itertools import pairwise
from typing import Annotated, Any, Literal, NotRequired, TypedDict

from msgspec import Meta

from bothends.admin.console import AdminDatabase
from bothends.core.display import at_least, capped_names, parse, shown
from bothends.core.times import rfc3339, unix_of
from bothends.engine.repairs.errors import OperatorTargetNotFound
from bothends.errors import ConfigError
from bothends.features.sagas.ended_instances import EndedInstanceFilter, ending_of, find_ended, place_of
from bothends.features.sagas.instances import SagaInstanceAdmin, trouble_of
from bothends.service.sagas.handler import TIMELINE_MAX
from bothends.stores.sagas import operations
from bothends.web import answers, inputs
from bothends.web.backend import DashboardRequestContext
from bothends.web.bodies import body_of

PHASES_MAX = 30
_RANKS = {"unstarted": -1, "finished": 1, "undoing": 2, "aborted": 3}


class SagaPhase(TypedDict):
    """`phase` contains the message types that the instances are waiting for, or their status if they are not waiting."""

    phase: str
    instances: int
    capped: list[str]


class SagaEdge(TypedDict):
    """A change of phase in a sampled timeline. `source` is null for an instance's first message."""

    source: str | None
    target: str


class ListedInstance(TypedDict):
    key: str
    status: str
    phase: str
    started_at: str
    trouble: str | None
    ended_at: NotRequired[str | None]
    ended_by: NotRequired[str | None]


class SagaPage(TypedDict):
    instances: list[ListedInstance]
    next: str | None
    complete: bool


class SagaOverview(SagaPage):
    """`edges` come from `sampled` instances. `capped` lists the counts that are lower bounds. `complete` is false if a search
    for ended instances stopped at its limit."""

    saga: str
    open: int
    stuck: int
    capped: list[str]
    phases: list[SagaPhase]
    phases_left_out: int
    edges: list[SagaEdge]
    sampled: int


class Sagas(TypedDict):
    sagas: list[SagaOverview]
    away: list[str]


class SagaStep(TypedDict):
    step: str
    status: str
    given_up: bool
    trouble: str | None
    message_id: str


class SagaEntry(TypedDict):
    at: str
    what: str
    message_id: str
    sent: list[str]
    emitted: list[str]
    note: str


class SagaInstance(TypedDict):
    """If `timeline_full` is true, entries after the first may have been dropped."""

    saga: str
    key: str
    id: str
    status: str
    waits_for: list[str]
    started_at: str
    due_at: str | None
    trouble: str | None
    ended_at: str | None
    ended_by: str | None
    state: answers.Body | None
    steps: list[SagaStep]
    timeline: list[SagaEntry]
    timeline_full: bool


class SagaListQuery(inputs.Input):
    saga: inputs.Name | None = None
    show: Literal["open", "stuck", "all", "finished", "aborted"] = "open"
    since: inputs.Time | None = None
    until: inputs.Time | None = None
    after: Annotated[str, Meta(max_length=10_000, description="The `next` value of the previous page. Also pass `saga`.")] = ""
    limit: inputs.Limit = 25


class SagaInstanceKeyInput(inputs.Input):
    saga: inputs.Name
    key: inputs.Key


def sagas(visit: DashboardRequestContext, asked: SagaListQuery) -> Sagas:
    """Each saga's phases, with the number of instances in each, and a page of its instances in the order of their keys.

    Edges come from the timelines of at most 100 open and 100 closed instances. `show=stuck` covers only the 10,000 most
    recently stuck instances. `show=finished` and `show=aborted` list the instances that ended between `since` and `until`, the
    latest first, with `ended_at` and `ended_by`.
    """
    if (asked.since or asked.until) and asked.show not in ("finished", "aborted"):
        raise ConfigError("`since` and `until` select instances by when they ended; add show=finished or show=aborted")
    return {"sagas": [_overview(*saga, asked) for saga in _find(visit, asked.saga)], "away": visit.away()}


def saga_instance(visit: DashboardRequestContext, asked: SagaInstanceKeyInput) -> dict[str, Any]:
    """One instance of a saga, with its redacted state, its steps and its timeline."""
    key = parse(asked.key)
    details = SagaInstanceAdmin(visit.console, asked.saga).details(key.decode(errors="surrogateescape"))
    state = None if details["state"] is None else body_of(details["state"].encode())
    return details | {"key": shown(key), "state": state, "timeline_full": len(details["timeline"]) >= TIMELINE_MAX}


def _find(visit: DashboardRequestContext, name: str | None) -> Iterator[tuple[AdminDatabase, str, int]]:
    """Yields the database, name and consumer id of the named saga, or of all. The id is 0 before the saga's first run. Includes
    sagas that the code no longer declares, if they have open instances."""
    console = visit.console
    if name is not None:
        service, full = console.consumer(name)
        if (declared := console.declared(full)) is not None and declared.saga is None:
            raise OperatorTargetNotFound(f"{full} is not a saga; omit `saga` to list all sagas")
        row = console.recorded(service, full)
        yield console.database(service), full, row.id if row else 0
        return
    for database in visit.databases():
        for consumer, row in console.started(database).items():
            if consumer.saga is not None:
                yield database, console.app.full_name(consumer), row.id if row else 0
        for gone, owner, declared in console.owned(database):
            if owner and not declared and database.ask(operations.count_open(database.store.admin, gone.id)):
                yield database, gone.name, gone.id


def _overview(database: AdminDatabase, name: str, number: int, asked: SagaListQuery) -> SagaOverview:
    admin = database.store.admin
    opened, more_open = database.ask(operations.count_phases(admin, number, closed=False))
    closed, more_closed = database.ask(operations.count_phases(admin, number, closed=True))
    paths = database.ask(operations.sample_paths(admin, number))
    stuck = sum(database.ask(operations.count_troubles(admin, number)).values())
    open_count = at_least(sum(opened.values()), more_open)
    counts = Counter(opened) + Counter(closed)
    names, left_out = _choose_phases(counts, paths)
    phases: list[SagaPhase] = []
    for phase in names:
        count = at_least(counts[phase], more_open or (more_closed and phase in ("finished", "aborted")))
        phases.append({"phase": phase, "instances": count, "capped": capped_names({"instances": count})})
    return {
        "saga": name,
        "open": open_count,
        "stuck": stuck,
        "capped": capped_names({"open": open_count, "stuck": stuck}),
        "phases": phases,
        "phases_left_out": left_out,
        "edges": _edges(names, paths),
        "sampled": len(paths),
        **_page(database, number, asked),
    }


def _page(database: AdminDatabase, number: int, asked: SagaListQuery) -> SagaPage:
    if asked.show == "finished" or asked.show == "aborted":
        return _page_of_ended(database, number, EndedInstanceFilter(asked.show, asked.since, asked.until), asked)
    rows = database.ask(
        operations.list_instances(database.store.admin, number, asked.show, parse(asked.after), asked.limit + 1)
    )
    return {
        "instances": [
            {"key": shown(key) or "", "status": status, "phase": phase, "started_at": rfc3339(at_s), "trouble": trouble}
            for key, status, phase, at_s, trouble in rows[: asked.limit]
        ],
        "next": shown(rows[-2].key) if len(rows) > asked.limit else None,
        "complete": True,
    }


def _page_of_ended(database: AdminDatabase, number: int, wanted: EndedInstanceFilter, asked: SagaListQuery) -> SagaPage:
    time, _, key = asked.after.partition(" ")
    if (before_s := unix_of(time)) is None and asked.after:
        raise ConfigError("`after` is not from this list; pass the `next` value of the previous page")
    before = None if before_s is None else (before_s, parse(key).decode(errors="replace"))
    rows, is_complete = find_ended(database, number, wanted, asked.limit + 1, before)
    instances: list[ListedInstance] = []
    for row in rows[: asked.limit]:
        instance, ending = row.record.instance, ending_of(row)
        instances.append(
            {
                "key": shown(row.key.encode()) or "",
                "status": instance.status,
                "phase": instance.phase,
                "started_at": rfc3339(row.started_s),
                "trouble": trouble_of(row),
                "ended_at": None if ending is None else rfc3339(ending.at_s),
                "ended_by": None if ending is None else ending.by,
            }
        )
    following = f"{place_of(rows[-2])[0]!r} {instances[-1]['key']}" if len(rows) > asked.limit else None
    return {"instances": instances, "next": following, "complete": is_complete}


def _choose_phases(counts: Counter[str], paths: list[list[str]]) -> tuple[list[str], int]:
    """Returns the saga phases with the most instances, in the order in which instances reach them, and the number of phases
    left out."""
    depths = Counter[str]()
    for path in paths:
        for depth, phase in enumerate(dict.fromkeys(name for name in path if name != "unstarted")):
            depths[phase] = max(depths[phase], depth)
    names = sorted(set(counts).union(*paths), key=lambda name: (-counts[name], name))
    chosen = sorted(names[:PHASES_MAX], key=lambda name: (_RANKS.get(name, 0), depths.get(name, TIMELINE_MAX), name))
    return chosen, len(names) - len(chosen)


def _edges(phases: list[str], paths: list[list[str]]) -> list[SagaEdge]:
    seen: set[tuple[str | None, str]] = {(None, path[0]) for path in paths if path}
    for path in paths:
        # A full timeline may have dropped entries after its first, so its first pair is not a real transition.
        seen.update(pairwise(path[1:] if len(path) >= TIMELINE_MAX else path))
    return [{"source": a, "target": b} for a in (None, *phases) for b in phases if a != b and (a, b) in seen]
