"""The Celery application, with a task that notes how long after its call it began."""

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
