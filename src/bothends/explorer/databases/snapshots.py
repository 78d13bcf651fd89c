"""The tables and rows of a user's database, from which an exploration starts."""

from collections.abc import Callable, Sized
from dataclasses import dataclass, field
from typing import Any

from bothends.errors import ConfigError, StoreUnavailable
from bothends.explorer.databases.saved_states import ROWS_MAX
from bothends.stores.faults import DatabaseErrorKind, fault_of


class TooManyRows(ConfigError):
    """Raised if a table has more than ``ROWS_MAX`` rows, which is too many to copy and compare."""


@dataclass(slots=True)
class UserDbCloneScript:
    """A copy of the user's database, held as the steps that recreate it in the scratch database."""

    steps: list[Callable[[Any], object]] = field(default_factory=list)
    """Functions that recreate the tables and rows. Each gets a driver connection in autocommit mode."""
    left_out: list[str] = field(default_factory=list)
    """What could not be read or recreated, and why. The checked code may well not need it."""
    environment: dict[str, str] = field(default_factory=dict)
    """Environment variables that give new connections the settings of the original database."""

    def write(self, connection: Any) -> None:
        """Recreates the copied database through ``connection``. Raises ConfigError if the scratch database refuses a row or a
        table, and StoreUnavailable if it is full or gone."""
        for step in self.steps:
            try:
                step(connection)
            except connection.Error as error:
                if fault_of(error) is not DatabaseErrorKind.OTHER:
                    raise StoreUnavailable(
                        f"the check cannot write its copy of your database: {error}; fix that error, and run the check again"
                    ) from error
                raise ConfigError(
                    f"the check cannot copy your database: {error}; configure the code with a database that does not cause "
                    "this error"
                ) from error


def check_size(table: str, rows: Sized) -> None:
    if len(rows) > ROWS_MAX:
        raise TooManyRows(f"{table} has more than {ROWS_MAX:,} rows")
