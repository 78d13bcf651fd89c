"""Finds outside calls that are wrong even in the undisturbed run: those that share a key, and those that come too early."""

import re
from collections.abc import Iterator, Sequence

from bothends.explorer.world.boundaries import FaultBoundary, FaultPointKind
from bothends.explorer.world.meetings import AFTERWARDS
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.explorer.world.statements import describe_statement, tables_in, writes
from bothends.testing.stand_ins import CommitDependentCallKind, RecordedExternalCall


def is_effect(b: FaultBoundary) -> bool:
    """Returns whether the recorded step ``b`` is a database write by the user's code, or an outside call that changes
    something."""
    return b.users and (b.durable if b.kind is FaultPointKind.CALL else b.kind is FaultPointKind.SQL and writes(b.text))


def effect_of(b: FaultBoundary) -> str:
    """Returns a recorded step without its values: the text of its statement, or the name of its outside call."""
    return b.text if b.call is None else b.call.name


def same_keys(recording: FaultInjectingRunRecorder) -> Iterator[tuple[FaultBoundary, FaultBoundary]]:
    """Yields pairs of outside calls that wrongly share an idempotency key: their arguments differ, or one message makes both
    from the same line."""
    first: dict[tuple[str, str], FaultBoundary] = {}
    for b in recording.boundaries:
        call = b.call
        if call is None or call.key is None or call.doubtful or call.reads or call.target:
            continue
        other = first.setdefault((call.scope or call.name, call.key), b)
        if other is not b and (other.call != call or (other.message == b.message and other.where == b.where)):
            yield other, b


def too_early(recording: FaultInjectingRunRecorder) -> Iterator[FaultBoundary]:
    """Yields the outside calls that queue a task, or delete something, before the database write that belongs to them is
    committed.

    That is a write made before the call and committed after it. For a cache and a task, a write after the call counts too: a
    reader fills the cache with the old value meanwhile, and a task misses a new row. It is correct to delete a file and then
    record that, and to repeat the call after the commit.
    """
    return (b for b, is_early in _judge_calls(recording) if is_early)


def between_commits(recording: FaultInjectingRunRecorder) -> Iterator[FaultBoundary]:
    """Yields the outside calls that queue a task or delete something and may come too early: there are writes before and after
    them, and it is unknown which belong to them."""
    return (b for b, is_early in _judge_calls(recording) if is_early is None)


def _judge_calls(recording: FaultInjectingRunRecorder) -> Iterator[tuple[FaultBoundary, bool | None]]:
    for b in recording.boundaries:
        if b.call is None or b.call.role is None or b.on_commit or b.message == AFTERWARDS:
            continue
        steps = [step for step in recording.boundaries if (step.consumer, step.message) == (b.consumer, b.message)]
        before = steps[: steps.index(b)]
        after = steps[steps.index(b) + 1 :]
        earlier = (step for step in before if step.call is not None and (step.call.name, step.where) == (b.call.name, b.where))
        if b.call.role is not CommitDependentCallKind.EVICTION and any(earlier):
            continue  # the first call of a loop has been judged
        if not any(step.call == b.call and not _is_open(steps[: steps.index(step)]) for step in after):
            yield b, (_is_open(before) and any(map(_commits, after))) or _precedes_its_write(b.call, before, after, recording)


def _precedes_its_write(
    call: RecordedExternalCall,
    before: Sequence[FaultBoundary],
    after: Sequence[FaultBoundary],
    recording: FaultInjectingRunRecorder,
) -> bool | None:
    """Returns whether the database write that belongs to ``call`` is among the steps ``after`` it, or None if that is unknown.
    If there are writes on both sides, only those to a table that the call names count, and inserts that first
    store one of its arguments."""
    earlier = list(filter(_changes, before))
    later = [b for b in after if _changes(b) and (call.role is CommitDependentCallKind.EVICTION or _inserted_into([b]))]
    only_later = _inserted_into(later) - _inserted_into(earlier)
    if call.role is CommitDependentCallKind.TASK and any(
        value in recording.new_values and recording.new_values[value] <= only_later for _, value in call.arguments
    ):
        return True
    if call.role is CommitDependentCallKind.DELETION or not later or any(_is_named(b, call) for b in earlier):
        return False
    return True if not earlier or any(_is_named(b, call) for b in later) else None


def _inserted_into(steps: Sequence[FaultBoundary]) -> set[str]:
    inserts = (b.text for b in steps if b.text.lstrip().lower().startswith("insert"))
    return {table.rpartition(".")[2] for text in inserts for table in tables_in(text)}


def _is_named(write: FaultBoundary, call: RecordedExternalCall) -> bool:
    """Returns whether the statement ``write`` uses the table that the call's cache key (``order:7``) or task parameter
    (``order_id``) names."""
    names = [value if call.role is CommitDependentCallKind.EVICTION else name for name, value in call.arguments]
    tables = [_words(table) for table in tables_in(write.text)]
    return any(words and table[-len(words) :] == words for words in map(_words, names) for table in tables)


def _words(name: str) -> list[str]:
    """Returns the words of a name without their plural, and without ids."""
    words = [word for word in re.split(r"[\W_]+", name.lower()) if word.isalpha() and word not in ("id", "ids", "pk")]
    return [re.sub(r"(ies|y|e?s|e)$", "", word) for word in words]


def _changes(b: FaultBoundary) -> bool:
    return (
        b.users
        and b.kind is FaultPointKind.SQL
        and writes(b.text)
        and describe_statement(b.text, users=True) != "writes the inbox row"
    )


def _commits(b: FaultBoundary) -> bool:
    return b.durable and b.kind in (FaultPointKind.COMMIT, FaultPointKind.SQL)


def _is_open(before: Sequence[FaultBoundary]) -> bool:
    """Returns whether the steps ``before`` leave a database write uncommitted."""
    writing: set[int] = set()
    for b in before:
        if _commits(b) or b.kind is FaultPointKind.ROLLBACK:
            writing.discard(b.connection)
        elif _changes(b):
            writing.add(b.connection)
    return bool(writing)
