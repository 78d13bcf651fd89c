"""Runs the command line in this process."""

import io
import json
from contextlib import redirect_stderr, redirect_stdout
from functools import cache
from typing import NamedTuple

import typer.main

from bothends import cli
from bothends.admin import topics
from bothends.cli import commands
from tests.histories.application import MODULE

_UNEXPECTED = "run it with --debug to see where"
_build = commands.build


class Answer(NamedTuple):
    status: int
    document: object
    """What it has printed with ``--json``. None if it has ended with an error."""
    said: str

    @property
    def has_crashed(self):
        return _UNEXPECTED in self.said


def run(arguments):
    out, err = io.StringIO(), io.StringIO()
    with redirect_stdout(out), redirect_stderr(err):
        status = cli.run([*arguments, "--json"])
    return Answer(status, json.loads(out.getvalue() or "null"), " ".join(err.getvalue().split()))


def speed_up():
    """Spares each command what takes longer than its work: building a parser, and searching all modules for the services."""
    topics.modules_of = lambda service: {MODULE}
    parser = _parser()
    commands.build = lambda arguments=(): parser


@cache
def _parser():
    return typer.main.get_command(_build())
