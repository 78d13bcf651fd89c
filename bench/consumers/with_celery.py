"""Celery on Redis: the solo pool, late acknowledgements, no results."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import celery
import psycopg

from bench.consumers import work

app = celery.Celery(broker=os.environ["BOTHENDS_TEST_REDIS_URL"])
app.conf.update(
    task_acks_late=True,
    task_ignore_result=True,
    worker_prefetch_multiplier=64,
    worker_enable_remote_control=False,
    task_default_queue=work.DATABASE.rpartition("/")[2],
)
connection = psycopg.connect(work.DATABASE, autocommit=True)


@app.task(name="pay")
def pay(key: int) -> None:
    if work.HANDLER == "driver":
        connection.execute(work.UPDATE, [key])
    else:
        work.in_own_transaction(key)


if __name__ == "__main__":
    worker = subprocess.Popen(
        [
            sys.executable,
            "-m",
            "celery",
            "-A",
            "bench.consumers.with_celery",
            "worker",
            "-P",
            "solo",
            "-l",
            "error",
            "--without-gossip",
            "--without-mingle",
            "--without-heartbeat",
        ],
        stdin=subprocess.DEVNULL,
    )
    for _ in sys.stdin:
        worker.send_signal(signal.SIGSTOP)  # so that it finds its whole backlog at once, like the others
        with app.producer_or_acquire() as producer:
            for key in work.KEYS:
                pay.apply_async([key], producer=producer)
        worker.send_signal(signal.SIGCONT)
