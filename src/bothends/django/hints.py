"""Rewrites the commands that error messages suggest into the ``manage.py`` form that a Django project uses."""

from __future__ import annotations

import shlex
from functools import partial

from django.db import DEFAULT_DB_ALIAS

from bothends.core.command_texts import MentionedCliCommand, rewritten


def for_manage_py(service: str, alias: str, text: str) -> str:
    """Rewrites each ``bothends`` command in ``text`` as a ``manage.py`` command, and ``schema apply`` as ``migrate`` for the
    database ``alias``. A second call changes nothing."""
    return rewritten(text, partial(_as_manage_py_command, service, alias))


def _as_manage_py_command(service: str, alias: str, command: MentionedCliCommand) -> MentionedCliCommand:
    words = command.words
    for n in range(len(words) - 1):
        # the dashboard uses the service's name as the application's name
        if words[n] == "--app" and words[n + 1] in ("bothends.django.app", service):
            words = words[:n] + words[n + 2 :]
            break
    program = "python manage.py bothends" if command.program == "bothends" else command.program
    if words[:2] == ("schema", "apply") and not {"--app", "--to", "--help"} & set(words[2:3]):
        database = () if alias == DEFAULT_DB_ALIAS else ("--database", shlex.quote(alias))
        program = program.removesuffix(" bothends")
        words = ("migrate", *database, *words[2:])
    return command._replace(program=program, words=words)
