"""``manage.py bothends ...``: the command line of bothends, for this project."""

import os
import sys
from argparse import REMAINDER
from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import connections

from bothends import cli


class Command(BaseCommand):
    help = "Run relays and workers, and inspect and repair events: run, status, health, dead, ..."
    requires_system_checks = ("bothends",)

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("arguments", nargs=REMAINDER, help="A bothends command, with its options.")

    def get_check_kwargs(self, options: Any) -> Any:
        return {"tags": self.requires_system_checks, "databases": list(connections)}

    def run_from_argv(self, argv: list[str]) -> None:
        """Passes all command-line arguments on to bothends, including ``--help``, except for those that Django has already
        read."""
        arguments = []
        remaining = iter(argv[2:])
        for argument in remaining:
            if argument in ("--settings", "--pythonpath"):
                next(remaining, None)
            elif not argument.startswith(("--settings=", "--pythonpath=")):
                arguments.append(argument)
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
        """Runs a bothends command for ``call_command``. The command writes to the process's own stdout and stderr."""
        app = ["--app", "bothends.django.app"] if _takes_app(arguments) else []
        if status := cli.run([*arguments, *app]):
            raise CommandError(f"bothends {' '.join(arguments[:2])} exited with status {status}", returncode=status)


def _takes_app(arguments: list[str]) -> bool:
    from typer.main import get_command

    from bothends.cli.commands import build

    command: Any = get_command(build(arguments))
    for word in arguments:
        command = getattr(command, "commands", {}).get(word, command)
    return any("--app" in parameter.opts for parameter in command.params)
