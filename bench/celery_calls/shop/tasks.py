"""The Celery application, whose tasks report to the benchmark through files."""

import os
import time

from celery import Celery
from django.conf import settings

if settings.CONTENDER == "django_celery_outbox":
    from django_celery_outbox import OutboxCelery as Celery

app = Celery("shop")
app.conf.update(settings.CELERY)


@app.task
def begin(called_at):
    waited_s = time.monotonic() - called_at
    with open("waited", "a") as file:
        print(waited_s, file=file)


@app.task
def gate(called_at):
    """Occupies a worker process until the file ``closed`` is removed."""
    with open("closed", "a") as file:
        file.write("x")
    while os.path.exists("closed"):
        time.sleep(0.005)


@app.task
def empty(called_at):
    with open("finished", "ab", buffering=0) as file:
        file.write(b"x")
