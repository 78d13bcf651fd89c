"""The one task, declared for the task queue of the settings."""

import django
from django.conf import settings
from django.db.models import F
from shop.models import Account


def pay(account: int) -> int:
    return Account.objects.filter(pk=account).update(balance=F("balance") + 1)


if settings.QUEUE == "celery":
    from celery import shared_task

    pay = shared_task(pay)
    enqueue = pay.delay
elif settings.QUEUE == "procrastinate":
    from procrastinate.contrib.django import app

    pay = app.task(pay)
    enqueue = pay.defer
else:
    if django.VERSION >= (6,):
        from django.tasks import task
    else:
        from django_tasks import task

    pay = task(pay)
    enqueue = pay.enqueue
