"""The settings of the depot as a Django project. It names no broker, so the app chooses its own."""

from tests.releases.stored.depot import app

if app.DATABASE.startswith("sqlite"):
    _database = {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": app.DATABASE.removeprefix("sqlite:///"),
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 90},
    }
else:
    from psycopg.conninfo import conninfo_to_dict

    _database = {"ENGINE": "django.db.backends.postgresql"} | {
        name.replace("dbname", "name").upper(): value for name, value in conninfo_to_dict(app.DATABASE).items()
    }

SECRET_KEY = "for tests"
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "bothends.django", "tests.releases.stored.depot"]
DATABASES = {"default": _database}
BOTHENDS = {"SERVICE": app.NAME, "OPTIONS": {"outbox_keep": app.FOR_EVER}}
TASKS = {"default": {"BACKEND": "bothends.django.tasks.Backend", "OPTIONS": {"retry": app.PATIENT, "owner": "team-depot"}}}
