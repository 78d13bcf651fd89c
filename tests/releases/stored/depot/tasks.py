"""Recorded calls name this task by its module and function, so never move or rename it."""

import django

from tests.releases.stored.depot import app

if django.VERSION < (6,):
    from django_tasks import task
else:
    from django.tasks import task


@task
def label(name, *, key):
    app.write(key, name)
