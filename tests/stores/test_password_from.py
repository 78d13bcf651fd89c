"""Short-lived passwords, on a PostgreSQL that checks them."""

import asyncio
import traceback
import uuid
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from bothends.errors import StoreUnavailable
from bothends.stores import Store, open_store
from bothends.stores.postgresql.wal.replication import ReplicationFailed
from tests.acceptance.servers import Server, servers
from tests.cli.conftest import Cli, bothends, project  # noqa: F401
from tests.cli.every_command import run_every_command
from tests.cli.test_processes import Running
from tests.waiting import HANG_S, until

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.slow]
VAULT = """
import os
from pathlib import Path

def token():
    try:
        return Path(__file__).with_name("token").read_text()
    except OSError:
        Path(__file__).with_name(f"failed-{os.getpid()}").touch()
        raise
"""
APP = """
from dataclasses import dataclass
from pathlib import Path
from bothends import Service, event

@event("order.placed", key="order", topic="shop.events")
@dataclass(frozen=True)
class Placed:
    order: str

shop = Service("shop")

@shop.consumer("plain", owner="team").handle(Placed)
def plain(placed: Placed) -> None:
    Path(f"plain-{placed.order}").touch()

@shop.consumer("awaited", owner="team").handle(Placed)
async def awaited(placed: Placed) -> None:
    Path(f"awaited-{placed.order}").touch()
"""


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with servers() as folder:
        made = Server(15, folder, "guarded", wal_level="logical")
        made.up()
        (made.data / "pg_hba.conf").write_text(
            "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256\n"
        )
        with psycopg.connect(made.url, autocommit=True) as admin:
            admin.execute("create role shop login superuser password 'first'; select pg_reload_conf()")
        until(lambda: refuses(made.url.replace("postgres@", "shop:wrong@")))
        yield made


def refuses(url: str) -> bool:
    try:
        psycopg.connect(url).close()
    except psycopg.OperationalError as error:
        return "password authentication failed" in str(error)
    return False


class Vault:
    """A database, and a module that knows the role's password of the moment."""

    def __init__(self, server: Server, folder: Path) -> None:
        name = f"shop_{uuid.uuid4().hex}"
        with psycopg.connect(server.url, autocommit=True) as admin:
            admin.execute(f"create database {name}".encode())
        self.admin_url = f"{server.url.rpartition('/')[0]}/{name}"
        self.url = self.admin_url.replace("postgres@", "shop@") + "?password_from=vault:token"
        self.file = folder / "token"
        (folder / "vault.py").write_text(VAULT)
        self.rotate()

    def rotate(self) -> None:
        token = f"s3cret '&=/?{uuid.uuid4().hex}"
        with psycopg.connect(self.admin_url, autocommit=True) as admin:
            psycopg.ClientCursor(admin).execute("alter role shop password %s", [token])
        self.file.with_suffix(".new").write_text(token)
        self.file.with_suffix(".new").rename(self.file)


@pytest.fixture
def vault(server: Server, project: Path, monkeypatch: pytest.MonkeyPatch) -> Vault:  # noqa: F811
    monkeypatch.setattr("bothends.base.config.passwords.ANSWER_S", HANG_S)
    return Vault(server, project)


def connect(store: Store, kind: str) -> None:
    async def awaited() -> None:
        await (await store.connect_async()).close()

    if kind == "connect_async":
        asyncio.run(awaited())
    else:
        getattr(store, kind)(name="test").close()


@pytest.mark.parametrize("kind", ["connect", "connect_async", "connect_groups", "replicate"])
def test_each_connection_asks_anew_and_no_error_shows_the_answer(vault: Vault, kind: str) -> None:
    store = open_store(vault.url)
    for _ in range(2):
        connect(store, kind)
        vault.rotate()
    vault.file.write_text("s3cret-but-expired")
    with pytest.raises((StoreUnavailable, ReplicationFailed), match="password authentication failed") as refused:
        connect(store, kind)
    assert "but-expired" not in "".join(traceback.format_exception(refused.value))
    vault.file.unlink()
    with pytest.raises(StoreUnavailable, match="password_from=vault:token raised FileNotFoundError"):
        connect(store, kind)


def test_processes_wait_while_the_function_fails_and_go_on_with_a_new_password(vault: Vault, bothends: Cli) -> None:  # noqa: F811
    folder = bothends.folder
    (folder / "shop.py").write_text(APP)
    (folder / "bothends.toml").write_text(
        f'app = "shop"\ndatabase_url = "{vault.url}"\nbroker_url = "embedded:///events.db"\ncreate_topics = true\n'
        'relay_source = "wal"\n'
    )
    bothends("schema", "apply")
    import shop

    with closing(psycopg.connect(vault.admin_url)) as admin:

        def handled(order: str) -> None:
            with admin.transaction():
                shop.shop.outbox.add(admin, shop.Placed(order))
            until(lambda: len(list(folder.glob(f"*-{order}"))) == 2, said=run.log.read_text)
            until(lambda: admin.execute("select from pg_stat_replication").rowcount, said=run.log.read_text)

        admin.autocommit = True
        run = Running(folder, "run", BOTHENDS_LOG_LEVEL="debug")
        try:
            handled("before")
            vault.file.unlink()
            admin.execute("select pg_terminate_backend(pid) from pg_stat_activity where usename = 'shop'")
            until(lambda: len(list(folder.glob("failed-*"))) >= 2, said=run.log.read_text)  # the relay and the worker
            vault.rotate()
            handled("after")
        finally:
            run.process.terminate()
            run.process.wait(2 * HANG_S)
    assert run.process.returncode == 0
    assert not run.lines("child_died")
    assert "s3cret" not in run.log.read_text()


def test_every_command_logs_in_with_the_function(vault: Vault, bothends: Cli) -> None:  # noqa: F811
    run_every_command(
        bothends,
        vault.url,
        "embedded:///events.db",
        admin_database_url=vault.admin_url,
        adding_database_url=vault.admin_url,
        for_admin=("check", "demo"),
    )
