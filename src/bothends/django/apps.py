"""Configures the Django app: reads the setting ``BOTHENDS``, and imports ``handlers.py`` of each installed app."""

from functools import partial

from django.apps import AppConfig
from django.core.checks import Tags, register
from django.db.models.signals import post_migrate
from django.utils.module_loading import autodiscover_modules, import_string

from bothends.errors import ConfigError, reword_hints


class BothendsConfig(AppConfig):
    name = "bothends.django"
    label = verbose_name = "bothends"
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        from bothends.django import checks, error_reports, tables, tasks
        from bothends.django.conf import configured, for_manage_py, project_service

        error_reports.install()
        register(checks.check_settings, "bothends")
        register(checks.check_before_database_use, "bothends", Tags.database)
        register(checks.check_servers, "bothends", Tags.database, deploy=True)
        try:
            project_service()
        except ConfigError:
            # `collectstatic` must work with the incomplete settings of a build. The system checks, and each use of the app,
            # report the error.
            return
        reword_hints(partial(for_manage_py, configured().service, configured().alias))
        post_migrate.connect(tables.create_without_migrations, sender=self)
        tasks.declare_queues()
        if (path := configured().celery) is not None:
            try:
                app = import_string(path.replace(":", "."))
            except ImportError as error:
                fix = "give the dotted path of the Celery application, such as 'shop.celery.app'"
                raise ConfigError(f"BOTHENDS['CELERY'] cannot be imported ({error}); {fix}") from error
            # Loaded by name, like a broker's adapter: nothing in the package depends on Celery.
            import_string("bothends.celery.install")(app, project_service())
        autodiscover_modules("handlers")
