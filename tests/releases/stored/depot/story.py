"""Lists what is sent to the depot, and has what both sides of an upgrade do. Recorded data has these steps for good."""

import asyncio
import contextlib
import io
import json
import time
from datetime import UTC, datetime, timedelta
from importlib.util import find_spec
from unittest.mock import patch

import bothends
from bothends import cli
from tests.releases.stored.depot import app, queues
from tests.waiting import HANG_S, until

# Each key's steps in order. A step's first word says when it is sent, or how it fails.
PARCELS = {
    "a": "done-1 unread-1 unlisted-1 waiting-1 new-1",
    "b": "parked-1 behind-1 unread-2 waiting-2",
    "c": "dead-1",
    "d": "lost-1",
    "e": "lost-2 overtaking-1",
}
TASKS = ["done-2", "parked-2", "dead-2", "unread-3", "waiting-3", "delayed-1", "new-2"] if app.DJANGO else []
"""They have no order, so each has its name as its key in ``handled``."""
SHELVES = f"{app.NAME}.shelves"

# The release and today's code wait for seconds between two manifests and comparisons, which no test needs.
QUICK = {
    "relay.listing.EVERY_S": 0.05,
    "worker.verifier.ROUND_S": 0.1,
    "worker.verifier.LOOK_S": 0.05,
    "worker.verifier.LOOK_MAX_S": 0.5,
    "admin.console._PING_S": HANG_S,
}
_MOVED = {"relay.listing": "manifest_writer", "worker.verifier": "verifier", "worker.comparing": "inbox_comparison"}
"""Constants are named by their modules in 0.2.0. Later versions have these modules in one package, under these names."""


@contextlib.contextmanager
def changed(constants):
    with contextlib.ExitStack() as stack:
        for name, value in constants.items():
            module, _, constant = name.rpartition(".")
            if module in _MOVED and find_spec("bothends.features"):
                module = f"features.lost_events.{_MOVED[module]}"
            elif module in _MOVED and find_spec("bothends.verification"):
                module = f"verification.{_MOVED[module]}"
            stack.enter_context(patch(f"bothends.{module}.{constant}", value))
        yield


@contextlib.contextmanager
def set_up():
    app.service()
    with changed(QUICK), queues.in_file():
        yield


def send(*words):
    """Adds the parcels and tasks whose names begin with one of ``words``."""
    with app.transaction() as add:
        for key, names in PARCELS.items():
            for name in names.split():
                if name.startswith(words):
                    add(app.Parcel(key, name))
        for name in TASKS:
            if name.startswith(words):
                from tests.releases.stored.depot.tasks import label

                label.using(run_after=datetime.now(UTC) + timedelta(days=36_000) if "delayed" in name else None).enqueue(
                    name, key=name
                )


def command(*arguments):
    with contextlib.redirect_stdout(io.StringIO()) as out:
        assert cli.run([*map(str, arguments), "--json"]) == 0, (arguments, out.getvalue())
    return json.loads(out.getvalue())


def make_tables():
    if app.DJANGO:
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
    else:
        command("schema", "apply")


def sql(statement):
    with contextlib.closing(app.connect()) as connection:
        cursor = connection.execute(statement.format(s="bothends_" if app.DATABASE.startswith("sqlite") else "bothends."))
        found = cursor.fetchall() if cursor.description else None
        connection.commit()
        return found


def slowly(what, said=None):
    """Waits as ``until`` does. Each question opens a connection, so it is asked less often."""
    return until(what, said=said, meanwhile=lambda: time.sleep(0.05))


def wait_for(query, *values):
    slowly(lambda: sorted(one for (one,) in sql(query)) == sorted(values), lambda: f"{query}: {sql(query)}, not {values}")


def while_running(act, **roles):
    async def main():
        async with bothends.running(app.service(), **roles):
            await asyncio.to_thread(act)

    asyncio.run(main())
