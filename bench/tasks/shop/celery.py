"""The Celery application, as Celery's guide for Django has it."""

from celery import Celery
from django.conf import settings

app = Celery("shop")
app.config_from_object(settings.CELERY)
app.autodiscover_tasks()
