"""The programs that an ASGI application runs when it starts are left out of the check."""

import pytest

APP = """
    import sqlite3
    import subprocess
    from contextlib import asynccontextmanager, closing

    from fastapi import FastAPI

    def migrate():
        subprocess.run(["touch", "migrated"], check=True)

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
    assert "the application runs touch when it starts, which the check leaves out" in lite.report["notes"]
    assert not (lite.path / "migrated").exists()


@pytest.mark.parametrize(
    "change",
    [("check=True", "capture_output=True"), ("async def clear():", "async def clear():\n    migrate()")],
    ids=["its output is read", "the route runs it"],
)
def test_any_other_program_is_refused(lite, change):
    lite.write("main.py", APP, [change])
    assert lite.check("main:app", "--call", "POST /clear") == ["real_write"]
    assert not (lite.path / "migrated").exists()
