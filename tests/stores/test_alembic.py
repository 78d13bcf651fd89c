"""``alembic revision --autogenerate`` beside the tables of bothends: a real Alembic, with a real environment."""

from __future__ import annotations

import io
import re
from contextlib import closing
from pathlib import Path

import pytest
from alembic import command
from alembic.config import Config

from bothends.brokers import open_broker
from bothends.stores import open_store
from bothends.stores.schema import apply
from bothends.stores.steps import Sql

ENV = """
import sqlalchemy as sa
from alembic import context
{imported}

metadata = sa.MetaData()
sa.Table("orders", metadata, sa.Column("id", sa.Integer, primary_key=True))
with sa.create_engine({url!r}).connect() as connection:
    context.configure(connection=connection, target_metadata=metadata, include_schemas=True{chosen})
    with context.begin_transaction():
        context.run_migrations()
"""


def revision(folder: Path, url: str, *, imported: str = "", chosen: str = "") -> str:
    """The migration that Alembic writes."""
    config = Config(folder / "alembic.ini", stdout=io.StringIO())
    command.init(config, str(folder / "migrations"))
    (folder / "migrations" / "env.py").write_text(ENV.format(url=url, imported=imported, chosen=chosen))
    config.set_main_option("script_location", str(folder / "migrations"))
    command.revision(config, "orders", autogenerate=True)
    [written] = (folder / "migrations" / "versions").glob("*.py")
    return written.read_text()


def url_of(request: pytest.FixtureRequest, dialect: str, folder: Path) -> str:
    if dialect == "sqlite":
        return f"sqlite:///{folder}/shop.db"
    url: str = request.getfixturevalue("pg_database")
    return url


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:Did not recognize type")  # of ours, without the filter
@pytest.mark.parametrize("schema", ["bothends", "events"])
@pytest.mark.parametrize("dialect", ["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def test_autogenerate_leaves_the_tables_of_bothends_alone(
    request: pytest.FixtureRequest, tmp_path: Path, dialect: str, schema: str
) -> None:
    url = url_of(request, dialect, tmp_path)
    apply(open_store(url, schema))
    for_sqlalchemy = url.replace("postgresql://", "postgresql+psycopg://")
    for name in ("with", "without"):
        (tmp_path / name).mkdir()
    unfiltered = revision(tmp_path / "without", for_sqlalchemy)
    assert unfiltered.partition("def downgrade")[0].count("drop_table") > 5, "the danger is gone: so may the filter"
    written = revision(
        tmp_path / "with",
        for_sqlalchemy,
        imported="from functools import partial\nfrom bothends.integrations.alembic import include_name",
        chosen=", include_name=" + ("include_name" if schema == "bothends" else f"partial(include_name, schema={schema!r})"),
    )
    upgrade = written.partition("def upgrade")[2].partition("def downgrade")[0]
    assert "create_table('orders'" in upgrade
    assert "drop" not in upgrade
    assert "bothends" not in upgrade


@pytest.mark.slow
def test_it_leaves_the_broker_alone_and_each_schema_that_is_named_also_the_default_one(
    tmp_path: Path, pg_database: str
) -> None:
    for schema in ("billing", "public"):
        apply(open_store(pg_database, schema))
    with closing(open_broker(pg_database)) as broker:
        broker.create_topic("orders", partitions=1)
    with closing(open_store(pg_database).connect(name="test")) as connection:
        connection.execute(Sql("create table outdated (id int)", rows=False))
    written = revision(
        tmp_path,
        pg_database.replace("postgresql://", "postgresql+psycopg://"),
        imported="from functools import partial\nfrom bothends.integrations.alembic import include_name",
        chosen=", include_name=partial(include_name, schema=['billing', 'public'])",
    )
    assert re.findall(r"drop_table\((.*)\)", written.partition("def downgrade")[0]) == ["'outdated'"]


def test_it_leaves_an_embedded_log_in_the_same_file_alone(tmp_path: Path) -> None:
    with closing(open_broker(f"embedded:///{tmp_path}/shop.db")) as broker:
        broker.create_topic("orders", partitions=1)
    written = revision(
        tmp_path,
        f"sqlite:///{tmp_path}/shop.db",
        imported="from bothends.integrations.alembic import include_name",
        chosen=", include_name=include_name",
    )
    assert "drop" not in written.partition("def downgrade")[0]
