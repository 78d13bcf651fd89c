"""The Django project as an application for the command line: ``--app bothends.django.app``, with ``DJANGO_SETTINGS_MODULE``
set."""

import os

import django
from django.apps import apps
from django.db.backends.signals import connection_created

from bothends.base.config.resolving import resolve
from bothends.django.conf import keeps_own_topics, project_service
from bothends.django.threads import watch_thread

if not apps.ready:
    django.setup()
connection_created.connect(watch_thread)
service = project_service()
if resolve(service).origins["create_topics"] == "default" and keeps_own_topics():
    os.environ["BOTHENDS_CREATE_TOPICS"] = "true"
