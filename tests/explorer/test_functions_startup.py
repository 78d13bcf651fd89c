"""What an application does when it starts does not stop the check."""

from importlib.util import module_from_spec, spec_from_file_location
from unittest import mock

import pytest

from bothends.explorer import explore, recorded
from bothends.explorer.world.memory import UserGlobalsSnapshot

pytestmark = pytest.mark.slow

APP = """
    import sqlite3
    import subprocess
    from contextlib import asynccontextmanager, closing

    from fastapi import FastAPI

    def migrate():
        subprocess.run(["touch", "migrated"], check=True)
        assert subprocess.check_output(["mount"], text=True) == ""

    @asynccontextmanager
    async def lifespan(app):
        migrate()
        yield

    app = FastAPI(lifespan=lifespan)

    @app.post("/clear")
    async def clear():
        with closing(sqlite3.connect("shop.db")) as db, db:
            db.execute("update stock set units = 0")
"""


def test_a_program_at_the_start_is_left_out_and_named(lite):
    lite.write("main.py", APP)
    assert lite.check("main:app", "--call", "POST /clear") == []
    assert (
        "the application runs touch when it starts, and the check assumes that this program succeeds without output"
        in lite.report["notes"]
    )
    assert not (lite.path / "migrated").exists()


def test_a_program_that_the_route_runs_is_refused(lite):
    lite.write("main.py", APP, [("async def clear():", "async def clear():\n    migrate()")])
    assert lite.check("main:app", "--call", "POST /clear") == ["real_write"]
    assert not (lite.path / "migrated").exists()


def test_an_engine_that_is_made_at_the_start_takes_all_its_options(lite):
    engine = "import sqlalchemy; assert sqlalchemy.create_engine('sqlite://', echo=False, hide_parameters=True).hide_parameters"
    lite.write("main.py", APP, {"migrate()\n": f"{engine}\n"})
    assert lite.check("main:app", "--call", "POST /clear") == [], lite.report


def test_a_file_that_each_start_executes_again_costs_one_pass_over_the_memory(tmp_path):
    (tmp_path / "revision.py").write_text("head = 7")
    notify = recorded(lambda idempotency_key: None, name="notify")

    def start():  # as Alembic loads a migration
        spec = spec_from_file_location("revision", tmp_path / "revision.py")
        spec.loader.exec_module(module_from_spec(spec))
        notify(idempotency_key="started")

    with mock.patch.object(
        UserGlobalsSnapshot, "importing", autospec=True, side_effect=UserGlobalsSnapshot.importing
    ) as passes:
        report = explore(start)
    assert report.ok, str(report)
    assert report.runs > 10 > passes.call_count
