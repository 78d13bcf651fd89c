"""Each contender as its own guide sets it up. Connections are kept, as in production."""

import os

from psycopg.conninfo import conninfo_to_dict

CONTENDER = os.environ["BENCH_CONTENDER"]
_parts = conninfo_to_dict(os.environ["BENCH_DATABASE"])
_name = _parts.pop("dbname")

SECRET_KEY = "bench"
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, "NAME": _name, "OPTIONS": _parts}}
INSTALLED_APPS = []
CELERY = {
    "broker_url": os.environ["BENCH_BROKER"],
    "broker_transport_options": {"global_keyprefix": f"{_name}:"},
    "task_default_queue": _name,
    "worker_enable_remote_control": False,
}

if CONTENDER == "bothends":
    INSTALLED_APPS += ["bothends.django"]
    BOTHENDS = {"SERVICE": "shop", "CELERY": "shop.tasks.app"}
elif CONTENDER == "django_celery_outbox":
    INSTALLED_APPS += ["django_celery_outbox"]
    CELERY_OUTBOX_APP = "shop.tasks.app"
    MONITORING_METRICS_ENABLED = False  # or it sends to a StatsD server
