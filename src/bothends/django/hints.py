"""Writes the commands in a hint as a Django project types them."""

from __future__ import annotations

import shlex
from functools import partial

from django.db import DEFAULT_DB_ALIAS

from bothends.core.command_texts import Command, rewritten

__all__ = ["for_manage_py"]


def for_manage_py(service: str, alias: str, text: str) -> str:
    """Puts ``manage.py`` before each command, and names ``migrate`` of ``alias`` for ``schema apply``. A second call changes
    nothing."""
    return rewritten(text, partial(_typed, service, alias))


def _typed(service: str, alias: str, command: Command) -> Command:
    words = command.words
    for n in range(len(words) - 1):
        if words[n] == "--app" and words[n + 1] in ("bothends.django.app", service):  # the dashboard names it by its service
            words = words[:n] + words[n + 2 :]
            break
    program = "python manage.py bothends" if command.program == "bothends" else command.program
    if words[:2] == ("schema", "apply") and not {"--app", "--to", "--help"} & set(words[2:3]):
        database = () if alias == DEFAULT_DB_ALIAS else ("--database", shlex.quote(alias))
        program = program.removesuffix(" bothends")
        words = ("migrate", *database, *words[2:])
    return command._replace(program=program, words=words)
