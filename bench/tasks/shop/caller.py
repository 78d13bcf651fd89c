"""Makes the tables. Then it enqueues as many tasks as each line of its input says, one by one, and answers with the seconds
and the processor's seconds that this took."""

import sys
import time
from importlib import import_module

import django
from django.conf import settings
from django.core.management import call_command

if __name__ == "__main__":
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
    if settings.QUEUE == "celery":
        import_module("shop.celery")
    from shop.tasks import enqueue

    print(flush=True)
    for line in sys.stdin:
        tasks, rows = map(int, line.split())
        began_s, cpu_s = time.monotonic(), time.process_time()
        for number in range(tasks):
            enqueue(account=number % rows)
        print(time.monotonic() - began_s, time.process_time() - cpu_s, flush=True)
