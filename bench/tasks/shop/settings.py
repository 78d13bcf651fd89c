"""Each task queue as its own guide sets it up, on the same database. Connections are kept, as in production."""

import json
import os

from psycopg.conninfo import conninfo_to_dict

QUEUE, _TUNING = os.environ["BENCH_QUEUE"], json.loads(os.environ["BENCH_SETTINGS"])
_parts = conninfo_to_dict(os.environ["BENCH_DATABASE"])
_name = _parts.pop("dbname")

SECRET_KEY = "bench"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, "NAME": _name, "OPTIONS": _parts}}
INSTALLED_APPS = ["shop"]

if QUEUE == "bothends":
    INSTALLED_APPS += ["bothends.django"]
    BOTHENDS = {"SERVICE": "shop"}
    TASKS = {"default": {"BACKEND": "bothends.django.tasks.Backend", "OPTIONS": {"results": True}}}
elif QUEUE == "django-tasks-db":
    INSTALLED_APPS += ["django_tasks_db"]
    TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
elif QUEUE == "procrastinate":
    INSTALLED_APPS += ["procrastinate.contrib.django"]
else:
    INSTALLED_APPS += ["django_celery_results"]
    CELERY = {
        "broker_url": os.environ["BOTHENDS_TEST_REDIS_URL"],
        "result_backend": os.environ["BOTHENDS_TEST_REDIS_URL"],
        "broker_transport_options": {"global_keyprefix": f"{_name}:"},
        "result_backend_transport_options": {"global_keyprefix": f"{_name}:"},
        **_TUNING,
    }
