"""DBOS, in three ways. It listens on no port, and without a key it connects to the database alone.

``dbos``: ``start_workflow`` and a datasource's transactions, with their defaults. ``dbos_tuned``: threads call the workflow
directly, at READ COMMITTED. ``dbos_steps``: likewise with plain steps on psycopg, which a crash can repeat.
"""

from __future__ import annotations

import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
from dbos import DBOS, SQLAlchemyDatasource

from bench.sagas import work

URL, WAY = sys.argv[1:]
THREADS = 4
"""No slower than 1, 2 or 8."""

DBOS(config={"name": "bench", "system_database_url": URL, "log_level": "WARNING"})
source = SQLAlchemyDatasource.create(URL)
threads, own = ThreadPoolExecutor(THREADS), threading.local()
as_step = {
    "dbos": source.transaction(),
    "dbos_tuned": source.transaction(isolation_level="READ COMMITTED"),
    "dbos_steps": DBOS.step(),
}[WAY]


@as_step
def book(number: int, step: str, amount: int) -> bool:
    if work.is_refused(number, step):
        return False
    if WAY == "dbos_steps":
        own.connection = getattr(own, "connection", None) or psycopg.connect(URL, autocommit=True)
        own.connection.execute(work.BOOK, (number, step, amount))
    else:
        source.sql_session().connection().exec_driver_sql(work.BOOK, (number, step, amount))
    return True


@DBOS.workflow()
def checkout(number: int) -> None:
    for count, step in enumerate(work.STEPS):
        if not book(number, step, 1):
            for done in reversed(work.STEPS[:count]):
                book(number, done, -1)
            return


def run_orders(numbers: range) -> None:
    if WAY == "dbos":
        for handle in [DBOS.start_workflow(checkout, number) for number in numbers]:
            handle.get_result()
    else:
        list(threads.map(checkout, numbers))


if __name__ == "__main__":
    DBOS.launch()
    work.take_turns(run_orders)
