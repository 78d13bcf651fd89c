"""Runs the command line in this process."""

import io
import json
import sys
from contextlib import redirect_stderr, redirect_stdout
from functools import cache, lru_cache
from typing import NamedTuple

import typer.main

from bothends import cli
from bothends.admin import console, topics
from bothends.cli import commands
from bothends.service import application
from bothends.stores import schema
from tests.histories.application import MODULE

_UNEXPECTED = "add --debug before the command name"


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


@cache
def speed_up():
    """Spares commands what takes longer than their work, and has the same result each time: building the parser, loading a
    release, searching all modules for its services, and checking the tables of SQLite."""
    parser = typer.main.get_command(commands.build())
    commands.build = lambda arguments=(): parser
    load = lru_cache(maxsize=1)(lambda release: application.load(MODULE))
    console.load = lambda name, flags: load(sys.modules[MODULE])
    topics.modules_of = lambda service: {MODULE}
    check_tables, whole = schema.shape, {}

    def shape(store, **options):
        found = whole.get(store.url) or check_tables(store, **options)
        if store.url.startswith("sqlite") and found.version and not found.problem():
            whole[store.url] = found
        return found

    schema.shape = shape
