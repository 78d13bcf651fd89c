"""The programs of the pages on the inbox, in small runs. ``make prove`` has the large ones."""

import runpy
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest
from azure.core.exceptions import ServiceResponseError
from azure.cosmos.exceptions import CosmosHttpResponseError, CosmosResourceExistsError, CosmosResourceNotFoundError
from sqlalchemy import create_engine, text

from bothends import PayloadConflict
from tests.acceptance import documents, imports, loops
from tests.acceptance.recipes import invoices, write_files
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/billing.db" if request.param == "sqlite" else request.getfixturevalue("pg_database")


@pytest.mark.usefixtures("kafka_url", "amqp_url")
@pytest.mark.parametrize("loop", loops.COMMANDS)
def test_a_loop_that_is_killed_around_its_commit_has_each_effect_once(loop: str, pg_database: str, tmp_path: Path) -> None:
    found = loops.play(loop, pg_database, tmp_path, messages=20, kills=2)
    assert found["ok"], found


def test_an_import_survives_kills_and_refuses_another_block_size(url: str, tmp_path: Path) -> None:
    found = imports.play(url, tmp_path, lines=4_001, kills=2)
    assert found["ok"], found
    importer = {"__name__": "importer"}
    exec(imports.write_importer(url, tmp_path).read_text().replace("BLOCK = 1000", "BLOCK = 500"), importer)
    with pytest.raises(PayloadConflict):
        importer["import_file"](tmp_path / "lines.csv")
    importer["Session"].kw["bind"].dispose()
    assert invoices(url)["effects"] == 4_001


def test_the_business_row_lets_one_of_fifty_copies_through(url: str, tmp_path: Path) -> None:
    write_files("inbox.md", tmp_path, {})
    page, together = runpy.run_path(str(tmp_path / "payments.py")), threading.Barrier(50)
    engine = create_engine(
        url.replace("postgresql:", "postgresql+psycopg:").replace(".db", f".db?timeout={HANG_S}"), pool_timeout=HANG_S
    )
    with engine.begin() as tx:
        tx.execute(text(page["TABLE"]))
    with engine.connect() as rolled_back:
        assert page["record_payment"](rolled_back, "p1", 1450)

    def copy(_: int) -> bool:
        together.wait(HANG_S)
        with engine.begin() as tx:
            return page["record_payment"](tx, "p1", 1450)

    with ThreadPoolExecutor(50) as pool:
        assert sum(pool.map(copy, range(50))) == 1
    with engine.begin() as tx, pytest.raises(PayloadConflict):
        page["record_payment"](tx, "p1", 9900)
    engine.dispose()


def test_each_answer_of_a_document_store_settles_the_message_rightly(tmp_path: Path) -> None:
    deliver, container = documents.recipe(tmp_path), Mock()
    assert deliver(container, "m1") == "complete"
    container.read_item.return_value = container.create_item.call_args.args[0]
    container.create_item.side_effect = CosmosResourceExistsError(409)
    bodies = {b'{"cents":1450}': "complete", b'{"cents":1}': "dead_letter", b"{": "dead_letter"}
    assert {body: deliver(container, "m1", body) for body in bodies} == bodies
    for step in (container.read_item, container.create_item):
        for error in (CosmosResourceNotFoundError(404), CosmosHttpResponseError(429), ServiceResponseError("timed out")):
            step.side_effect = error
            assert deliver(container, "m1") == "abandon"
