"""``manage.py bothends ...``: the command line of bothends, for this project."""

from __future__ import annotations

import os
import sys
from argparse import REMAINDER
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import connections

from bothends import cli

__all__ = ["Command"]


class Command(BaseCommand):
    help = "Run relays and workers, and see and repair events: run, status, health, dead, ..."
    requires_system_checks = ("bothends",)

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("arguments", nargs=REMAINDER, help="A command of bothends, with its options.")

    def get_check_kwargs(self, options: Any) -> Any:
        return {"tags": self.requires_system_checks, "databases": list(connections)}

    def run_from_argv(self, argv: list[str]) -> None:
        """Leaves all arguments to bothends, ``--help`` too, except for those that Django has read already."""
        arguments = []
        given = iter(argv[2:])
        for one in given:
            if one in ("--settings", "--pythonpath"):
                next(given, None)
            elif not one.startswith(("--settings=", "--pythonpath=")):
                arguments.append(one)
        try:
            self.check(**self.get_check_kwargs({}))
        except CommandError as error:
            self.stderr.write(str(error))
            sys.exit(2)
        connections.close_all()
        os.environ["PYTHONPATH"] = os.pathsep.join(sys.path)  # relays and workers are fresh interpreters
        os.environ["BOTHENDS_APP"] = "bothends.django.app"
        cli.main(arguments)

    def handle(self, *_: Any, arguments: list[str], **options: Any) -> None:
        """Serves ``call_command``. The command writes to the process's own output."""
        app = ["--app", "bothends.django.app"] if _takes_app(arguments) else []
        if status := cli.run([*arguments, *app]):
            raise CommandError(f"bothends {' '.join(arguments[:2])} has ended with status {status}", returncode=status)


def _takes_app(arguments: list[str]) -> bool:
    from typer.main import get_command

    from bothends.cli.commands import build

    command: Any = get_command(build(arguments))
    for word in arguments:
        command = getattr(command, "commands", {}).get(word, command)
    return any("--app" in parameter.opts for parameter in command.params)
