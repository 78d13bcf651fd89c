"""Visits every state that one saga instance can reach, running its real handlers.

The search is breadth first, so the first path found to a flaw is a shortest one. States that neither a handler nor an invariant
could distinguish are visited once.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from bothends.base.events import describe
from bothends.engine.handling.running.missing_awaits import watch_dropped
from bothends.errors import Permanent
from bothends.features.sagas.endings import EmittedEventsNotStored, SagaEnd
from bothends.features.sagas.transitions import SagaSearchNode, SagaTransitionGenerator, SagaTransitionTrigger
from bothends.service.handlers import name_of
from bothends.service.sagas.definition import AbortRequested, SagaDefinition
from bothends.service.sagas.handler import TIMELINE_MAX
from bothends.service.sagas.machine import SagaEventSignal, advance
from bothends.service.sagas.saga_context import SagaStateChange
from bothends.service.sagas.values import find_unknown_fields
from bothends.stores.sagas.instance import EncodedSagaValue, SagaInstanceState
from bothends.stores.sagas.instance_rows import SagaRow

STATES_MAX = 100_000
_DEPTH_MAX = 200
_FLAWS_MAX = 10
Kind = Literal["raises", "never_ends", "undo", "impure", "invariant"]


class VisitedSagaState(NamedTuple):
    """A saga state that the search has reached, with the transition that first led to it."""

    node: SagaSearchNode
    before: VisitedSagaState | None = None
    move: SagaTransitionTrigger | None = None
    change: SagaStateChange | None = None
    view: Hashable = None
    """The parts of the state that determine what the saga's handlers do from here on."""
    depth: int = 0

    def path(self) -> Iterator[VisitedSagaState]:
        """Yields this visit and the earlier ones, back to the first."""
        visit: VisitedSagaState | None = self
        while visit is not None:
            yield visit
            visit = visit.before


class SagaFlaw(NamedTuple):
    """A defect that the search has found in a saga, with the state in which it shows."""

    kind: Kind
    text: str
    """The description. It contains no message content, so it is the same for all instances with this flaw."""
    visit: VisitedSagaState
    error: Exception | None = None


@dataclass
class SagaCheckResult:
    """The result of searching a saga's states: how much was explored, and which flaws were found."""

    states: int = 0
    moves: int = 0
    flaws: dict[str, SagaFlaw] = field(default_factory=dict)
    gaps: set[str] = field(default_factory=set)
    """Reasons why the search does not prove the saga correct, even if it has found no flaw."""
    notes: set[str] = field(default_factory=set)
    is_complete: bool = True
    endings: set[str] = field(default_factory=set)
    handled: set[type[Any]] = field(default_factory=set)


def search_from_samples(saga: SagaDefinition, states_max: int = STATES_MAX) -> SagaCheckResult:
    """Searches all states of a saga, beginning with each sample of a starting event. An event that arrives before the start is
    handled right after it, so that order needs no separate search."""
    outcome = SagaCheckResult()
    starts = [(n, event) for n, group in enumerate(saga.samples) for event in group.messages if type(event) in saga.starts]
    for cls in saga.starts.keys() - {type(event) for _, event in starts}:
        outcome.gaps.add(f"{cls.__qualname__} has no sample; give one to saga.sample(...)")
    if not saga.starts:
        outcome.gaps.add("nothing starts it; register a handler with @saga.starts(TheEvent)")
    root = VisitedSagaState(SagaSearchNode(SagaInstanceState(), frozenset(range(len(saga.samples)))))
    for number, event in starts:
        try:
            search = _SagaStateExplorer(saga, saga.key_of(event), outcome, states_max)
        except Permanent as error:
            outcome.flaws["key"] = SagaFlaw("raises", "an event does not identify a saga instance", root, error)
            break
        search.try_move(root, SagaTransitionTrigger(f"{type(event).__qualname__} starts it", SagaEventSignal(event), number))
        search.run()
    if not (outcome.flaws or outcome.gaps or "finished" in outcome.endings):
        outcome.flaws["finish"] = SagaFlaw("never_ends", "no order of messages lets it finish: every order aborts", root)
    return outcome


def search_from_row(saga: SagaDefinition, row: SagaRow, states_max: int = STATES_MAX) -> SagaCheckResult:
    """Searches all states that a stored saga instance can still reach. Each event in its timeline uses up one sample, unless
    the instance expects another event of that type."""
    instance = row.record.instance
    timeline = row.record.timeline
    outcome = SagaCheckResult()
    if len(timeline) >= TIMELINE_MAX:
        outcome.gaps.add("its timeline is truncated, so its history is unknown")
        return outcome
    received = Counter(entry.what for entry in timeline if entry.what not in instance.awaited)
    samples = set()
    for number, group in enumerate(saga.samples):
        if types := [name for event in group.messages if received[name := describe(type(event)).type]]:
            received[types[0]] -= 1
        else:
            samples.add(number)
    emitted = frozenset(name for entry in timeline for name in entry.emitted)
    search = _SagaStateExplorer(saga, row.key, outcome, states_max, emitted)
    search.add(VisitedSagaState(SagaSearchNode(instance, frozenset(samples))))
    search.run()
    return outcome


class _SagaStateExplorer:
    """A breadth-first search over the states of one saga instance, which records what it finds in ``outcome``."""

    def __init__(
        self, saga: SagaDefinition, key: str, outcome: SagaCheckResult, states_max: int, emitted: frozenset[str] = frozenset()
    ) -> None:
        self._saga = saga
        self._key = key
        self._outcome = outcome
        self._states_max = states_max
        self._emitted_before = emitted
        self._moves = SagaTransitionGenerator(saga, key, emitted)
        self._seen: set[Hashable] = set()
        self._queue: deque[VisitedSagaState] = deque()
        self._counts_undos = False
        watch_dropped()

    def run(self) -> None:
        outcome = self._outcome
        while self._queue:
            visit = self._queue.popleft()
            if outcome.states > self._states_max or visit.depth > _DEPTH_MAX:
                outcome.is_complete = False
                outcome.gaps.add(
                    f"it has more than {self._states_max:,} states, or {_DEPTH_MAX} messages in a row; limit its loops, or "
                    "give fewer and smaller samples"
                )
                break
            try:
                self._expand(visit)
            except Exception as error:
                self._report("raises", f"its stored state or steps cannot be used: {type(error).__name__}", visit, error)
        outcome.gaps |= self._moves.missing

    def _expand(self, visit: VisitedSagaState) -> None:
        instance = visit.node.instance
        state = instance.state if visit.before is None and instance.stage == "running" else None
        if state is not None and (unknown := find_unknown_fields(state, self._saga.state)):
            self._report("raises", f"the state's class lacks the stored {', '.join(unknown)}; write an upcaster", visit)
        elif instance.is_settled:
            self._judge_end(visit)
        elif (why := self._explain_stuck_state(visit.node)) is not None:
            self._report("never_ends", why, visit)
        else:
            for move in self._moves.after(visit.node):
                self.try_move(visit, move)

    def try_move(self, visit: VisitedSagaState, move: SagaTransitionTrigger) -> None:
        node = visit.node
        self._outcome.moves += 1
        try:
            change = advance(self._saga, self._key, node.instance, move.fresh_signal())
            again = advance(self._saga, self._key, node.instance, move.fresh_signal()) if change.handled else change
        except Exception as error:
            failed = VisitedSagaState(node, visit, move)
            self._report("raises", f"it raises {type(error).__name__} when {move.text}", failed, error)
            return
        self._outcome.handled.update(change.handled)
        if isinstance(move.signal, AbortRequested) and change.instance.stage != "aborted":
            return  # the operator's command is refused
        emitted = [*node.emitted, *(outgoing.message for outgoing in change.outgoing if outgoing.role == "emit")]
        reached = SagaSearchNode(change.instance, node.samples - {move.sample}, tuple(sorted(emitted, key=_order_of)))
        following = VisitedSagaState(reached, visit, move, change, _view_of(reached), visit.depth + 1)
        if again != change:
            self._report("impure", f"two runs differ when {move.text}", following)
        elif change.handled and (why := _explain_double_undo(reached)) is not None:
            self._report("undo", why, following)
        elif (missed := self._find_missed_event(following)) is not None:
            self._report("never_ends", f"it expects {missed}, which has already arrived", following)
        elif change.instance.stage == "running" and any(earlier.view == following.view for earlier in visit.path()):
            self._report("never_ends", f"it can repeat {change.instance.phase} forever", following)
        else:
            self.add(following)

    def add(self, visit: VisitedSagaState) -> None:
        if (identity := _identity_of(visit.node, self._counts_undos)) not in self._seen:
            self._seen.add(identity)
            self._queue.append(visit)
            self._outcome.states += 1

    def _explain_stuck_state(self, node: SagaSearchNode) -> str | None:
        """Returns why a running saga instance can never continue, or None if it can. Events that it does not expect are
        ignored, since they may never arrive."""
        instance = node.instance
        if instance.stage != "running" or instance.deadlines() or any(step.is_awaited for step in instance.steps):
            return None
        if not instance.waits:
            return "it has not ended, and waits for nothing"
        if self._moves.missing or self._list_coming(node).intersection(instance.awaited):
            return None
        return f"it expects {instance.phase}, which has already arrived, or cannot arrive now"

    def _list_coming(self, node: SagaSearchNode) -> set[str]:
        signals = (move.signal for move in self._moves.events(node))
        return {describe(type(signal.value)).type for signal in signals if isinstance(signal, SagaEventSignal)}

    def _find_missed_event(self, visit: VisitedSagaState) -> str | None:
        """Returns the type of an expected event that arrived before its ``expect``, left no trace in the state, and cannot
        arrive again. Returns None if there is none. This needs its own check, since a deadline would end the wait and hide the
        flaw."""
        for wait in visit.node.instance.waits:
            for earlier in visit.path():
                if earlier.before is None or earlier.change is None or earlier.before.node.instance.stage != "running":
                    break
                what = earlier.change.what
                if what in wait.types:
                    was_expected = what in earlier.before.node.instance.awaited or what in earlier.node.instance.awaited
                    if not was_expected and what not in self._list_coming(visit.node):
                        if earlier.node.instance.state == earlier.before.node.instance.state:
                            return what
                        self._outcome.notes.add(
                            f"it can expect {what} after the last such event has arrived; is that intended?"
                        )
                    break
        return None

    def _judge_end(self, visit: VisitedSagaState) -> None:
        saga = self._saga
        instance = visit.node.instance
        self._outcome.endings.add(instance.stage)
        for invariant in saga.invariants:
            end = SagaEnd(saga, self._key, visit.node, self._emitted_before)
            text = f"the invariant {name_of(invariant)} does not hold"
            try:
                result = invariant(end)
            except EmittedEventsNotStored:
                self._outcome.notes.add(f"{name_of(invariant)} was not checked where it reads previously emitted events")
            except Exception as error:
                self._report("invariant", text, visit, error)
            else:
                if result is not None and not result:
                    self._report("invariant", text, visit)
            if end.has_shown_undos and not self._counts_undos:
                self._restart_with_undos(visit)

    def _restart_with_undos(self, visit: VisitedSagaState) -> None:
        """Restarts the search, now distinguishing undone steps from refused ones. They were treated as equal until an invariant
        read the undos."""
        self._counts_undos = True
        self._outcome.states -= len(self._seen)
        self._seen.clear()
        self._queue.clear()
        self.add([earlier for earlier in visit.path() if earlier.node.instance.stage != "unstarted"][-1])

    def _report(self, kind: Kind, text: str, visit: VisitedSagaState, error: Exception | None = None) -> None:
        if len(self._outcome.flaws) < _FLAWS_MAX:
            self._outcome.flaws.setdefault(text, SagaFlaw(kind, text, visit, error))


def _order_of(packed: EncodedSagaValue) -> tuple[str, bytes]:
    return packed.type, packed.body


def _view_of(node: SagaSearchNode) -> Hashable:
    instance = node.instance
    if instance.stage != "running":
        return instance.stage, instance.state
    awaited = sorted((*_order_of(step.command), step.due_s is None) for step in instance.steps if step.is_awaited)
    return instance.state, tuple(awaited), frozenset((wait.types, wait.due_s is None) for wait in instance.waits), node.samples


def _identity_of(node: SagaSearchNode, counts_undos: bool) -> Hashable:
    """Returns the key by which the search recognises equivalent saga states. It ignores the order of steps, why a step was
    given up, and, once the saga has ended, steps that have left no effect."""
    is_running = node.instance.stage == "running"
    steps = frozenset(
        (step.name, step.command, step.undo, step.is_given_up, step.status.replace("failed", "open"))
        for step in node.instance.steps
        if is_running or step.status not in ("refused", "undone") or (counts_undos and step.status == "undone")
    )
    return _view_of(node), steps, node.emitted


def _explain_double_undo(node: SagaSearchNode) -> str | None:
    steps = [step for step in node.instance.steps if step.status != "refused"]
    for step in steps:
        if step.undo is None or not step.is_given_up:
            continue
        if step.undo in node.emitted or any(step.undo == other.command for other in steps):
            return f"{step.undo.type} is sent by a handler, and again as the compensation of {step.command.type}"
        for other in steps:
            if other is not step and other.undo == step.undo:
                names = " and ".join(sorted({step.command.type, other.command.type}))
                return f"two steps of {names} can be carried out that have the same {step.undo.type} as their compensation"
    return None
