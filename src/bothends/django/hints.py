"""Writes the commands in a hint as a Django project types them."""

from __future__ import annotations

import re
import shlex

from django.db import DEFAULT_DB_ALIAS

__all__ = ["for_manage_py"]

_COMMAND = re.compile(
    r"(?<![\w./-])(?<!manage\.py )bothends (?=(?:--help|check|config|consumers|contracts|dead|doctor|health|keys|metrics"
    r"|missing|outbox|plan|purge|relay|requests|run|schema|status|topics|trace|web|work)(?![\w-]|\.\w))"
)
_APPLY = re.compile(r"manage\.py bothends schema apply(?! --(?:app|to|help)\b)")


def for_manage_py(service: str, alias: str, text: str) -> str:
    """Puts ``manage.py`` before each command, and names ``migrate`` of ``alias`` for ``schema apply``. A second call changes
    nothing."""
    migrate = "manage.py migrate" + ("" if alias == DEFAULT_DB_ALIAS else f" --database {shlex.quote(alias)}")
    own_app = rf" --app (?:bothends\.django\.app|{re.escape(service)})(?![\w:-]|\.\w)"  # the dashboard names it by its service
    return _APPLY.sub(lambda _: migrate, re.sub(own_app, "", _COMMAND.sub("python manage.py bothends ", text)))
