"""Runs ``billing.py`` in a temporary folder, with the real relay, worker and command line."""

import asyncio
import io
import json
import logging
import os
import sqlite3
from collections.abc import Iterator
from contextlib import chdir, closing, contextmanager, redirect_stdout
from dataclasses import dataclass, field
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from bothends import ConfigError, cli, running
from examples.lessons import billing
from examples.lessons.events import ORDER_1001

PATIENCE_S = 60


@dataclass
class Office:
    """``release`` names the deployed service of ``billing.py``. ``told`` is the story so far."""

    db: sqlite3.Connection
    release: str = "original"
    told: list[str] = field(default_factory=list)

    def pay(self, event_id: str | None = None) -> None:
        """Adds the event that order 1001 is paid."""
        with self.db:
            self.db.execute("begin")
            billing.original.outbox.add(self.db, ORDER_1001, id=event_id)

    def work(self) -> None:
        """Runs relay and worker until no event waits, and counts the invoices."""
        asyncio.run(self._work())
        count, euros = self.db.execute("select count(*), sum(euros) from invoices").fetchone()
        self.told.append(f"= {count} invoice{'' if count == 1 else 's'}, {euros} EUR")

    def refuses_to_start(self) -> bool:
        """Tries to work. The worker's log is muted, since it would repeat the refusal in the middle of the story."""
        logging.disable(logging.ERROR)
        try:
            self.work()
        except ConfigError:
            return True
        finally:
            logging.disable(logging.NOTSET)
        return False

    def operate(self, command: str) -> None:
        """Runs an operator's command as part of the story."""
        self.told.append(f"$ bothends {command}")
        self.bothends(f"{command} --yes --by lesson")

    def bothends(self, command: str) -> Any:
        """Runs a command, and returns its JSON."""
        with redirect_stdout(io.StringIO()) as printed:
            status = cli.run([*command.split(), "--app", f"{billing.__name__}:{self.release}", "--json"])
        if status != 0:
            raise RuntimeError(f"`bothends {command}` ended with status {status}: {printed.getvalue()}")
        return json.loads(printed.getvalue())

    async def _work(self) -> None:
        async with running(getattr(billing, self.release)), asyncio.timeout(PATIENCE_S):
            while True:
                status = self.bothends("status")
                if status["outboxes"][0]["waiting"] == 0 and status["consumers"][0]["lag"] == 0:
                    return
                await asyncio.sleep(0.05)


@contextmanager
def open_office() -> Iterator[Office]:
    """Yields an office without invoices. Hides all BOTHENDS_ variables, which could lead a lesson to a real database."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
    with (
        TemporaryDirectory() as folder,
        chdir(folder),
        patch.dict(os.environ, environment, clear=True),
        closing(sqlite3.connect("billing.db", isolation_level=None)) as db,
    ):
        db.execute("create table invoices (order_no text, euros integer)")
        office = Office(db)
        office.bothends("schema apply")
        office.bothends("topics create")
        yield office
