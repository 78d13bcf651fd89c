"""Lets a handler's first statement share a round trip with the savepoint that must precede it."""

from collections.abc import Generator
from functools import cache, partial
from typing import Any

from psycopg._preparing import Prepare

from bothends.stores.postgresql.round_trips import exchange


class _CarryingCursor:
    """A mixin for the cursor classes of a guarded connection. ``execute`` sends the statements that wait in the connection's
    ``ahead`` together with its own, and counts the savepoints that the server confirms."""

    __slots__ = ()

    def _execute_gen(self: Any, *arguments: Any, **options: Any) -> Any:
        sending = self._conn.carrier = super()._execute_gen(*arguments, **options)  # type: ignore[misc]
        return sending

    def _maybe_prepare_gen(self: Any, pgq: Any, **options: Any) -> Any:
        if self._conn.ahead:
            return self._execute_carrying(pgq, **options)
        return super()._maybe_prepare_gen(pgq, **options)  # type: ignore[misc]

    def _execute_carrying(self: Any, pgq: Any, *, prepare: bool | None, binary: bool | None) -> Generator[Any, Any]:
        connection = self._conn
        state, name = self._get_prepared(pgq, prepare)
        if state is Prepare.YES:
            send = partial(self._send_query_prepared, name, pgq, binary=binary)
        elif state is Prepare.NO and b";" not in pgq.query:
            send = partial(self._execute_send, pgq, force_extended=True, binary=binary)
        else:  # preparing needs a round trip of its own, and libpq's pipeline mode takes only single statements
            yield from exchange(connection, ())
            yield from self._maybe_prepare_gen(pgq, prepare=prepare, binary=binary)
            return
        results = yield from exchange(connection, [(send, ())])
        statements = connection._prepared
        statements.validate(statements.maybe_add_to_cache(pgq, state, name), state, name, results)
        self._set_results(results)

    def _set_results(self: Any, results: list[Any]) -> None:
        super()._set_results(results)  # type: ignore[misc]
        if self.statusmessage == "SAVEPOINT":
            self._conn.subtransactions += 1


@cache
def carrying(cursor_class: Any) -> Any:
    """Returns a subclass of a psycopg cursor class, for use on a guarded connection."""
    if issubclass(cursor_class, _CarryingCursor):
        return cursor_class
    return type(cursor_class.__name__, (_CarryingCursor, cursor_class), {"__slots__": ()})
