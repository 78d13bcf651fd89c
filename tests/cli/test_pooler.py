"""The command line and the dashboard, with the database and the broker behind PgBouncer in transaction mode."""

from collections.abc import Callable

import pytest

from tests.cli.conftest import Cli
from tests.cli.every_command import APP, run_every_command
from tests.suite.pgbouncer import SESSION_STATE, on_each_session

pytestmark = [pytest.mark.needs("postgresql", "pgbouncer"), pytest.mark.slow]
SESSIONS = 12


def test_every_command_works(bothends: Cli, pg_database: str, pooled: Callable[..., str]) -> None:
    url = pooled(pg_database, size=SESSIONS, opened=SESSIONS)
    as_new = on_each_session(url, SESSIONS, SESSION_STATE)
    run_every_command(
        bothends,
        url,
        url,
        admin_database_url=pg_database,
        adding_database_url=pg_database,
        for_admin=("check",),
        keep=True,
        accepted_risks=("fsync", "broker-fsync"),
    )
    assert on_each_session(url, SESSIONS, SESSION_STATE) == as_new


def test_the_check_asks_for_the_servers_own_url(
    bothends: Cli, pg_database: str, pooled: Callable[..., str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (bothends.folder / "checked.py").write_text(APP.replace("NAME", "shop").replace("KEEP", "None"))
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", pooled(pg_database, size=SESSIONS))
    bothends("check", "--app", "checked", "--budget", "3", status=2)
    assert "fails behind a connection pooler do: pass the direct URL of a server" in " ".join(bothends.err.split())
