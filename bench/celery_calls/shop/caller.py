"""For each line ``[task, calls, pause_s, in_transaction]`` of its input, makes the calls and prints how long each
``delay()`` took."""

import json
import sys
import time
from contextlib import nullcontext

import django
from django.core.management import call_command
from django.db import connection, transaction

answers, sys.stdout = sys.stdout, sys.stderr  # django-celery-outbox logs to the standard output
django.setup()
from shop import tasks  # noqa: E402

call_command("migrate", verbosity=0)
connection.cursor().execute("create table if not exists orders (id serial primary key)")
print("ready", file=answers, flush=True)
for line in sys.stdin:
    name, calls, pause_s, in_transaction = json.loads(line)
    task, took_s = getattr(tasks, name), []
    for _ in range(calls):
        with transaction.atomic() if in_transaction else nullcontext():
            connection.cursor().execute("insert into orders default values")
            began = time.monotonic()
            task.delay(began)
            took_s.append(time.monotonic() - began)
        time.sleep(pause_s)
    print(json.dumps(took_s), file=answers, flush=True)
