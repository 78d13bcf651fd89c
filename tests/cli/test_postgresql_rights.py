"""Every command, by roles with exactly the rights that `schema sql --grants` prints, beside a publication of all tables."""

import uuid

import psycopg
import pytest

from tests.cli.conftest import Cli
from tests.cli.every_command import run_every_command

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("keep", [False, True])
def test_the_commands_need_only_the_documented_rights(bothends: Cli, pg_database: str, keep: bool) -> None:
    app, relay = (f"{kind}_{uuid.uuid4().hex[:12]}" for kind in ("app", "relay"))
    with psycopg.connect(pg_database, autocommit=True) as owner:

        def grant() -> None:
            lines = bothends("schema", "sql", "--grants", f"app={app},relay={relay}").splitlines()
            owner.execute("\n".join(line for line in lines if line.endswith((f'"{app}";', f'"{relay}";'))).encode())

        owner.execute(f"create role {app} login; create role {relay} login".encode())
        owner.execute("create publication theirs for all tables")
        try:
            run_every_command(
                bothends,
                pg_database.replace("postgres@", f"{relay}@"),
                "embedded:///events.db",
                migrated=grant,
                keep=keep,
                admin_database_url=pg_database,
                adding_database_url=pg_database.replace("postgres@", f"{app}@"),
            )
        finally:
            owner.execute(f"drop owned by {app}, {relay}; drop role {app}, {relay}".encode())
