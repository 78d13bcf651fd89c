"""Takes the programs out of a page of the manual, and lets them be killed just before and just after chosen commits."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from bothends.stores import open_store
from bothends.stores.steps import Sql
from tests.docs.pages import ROOT, blocks

_KILLER = """
import os, pathlib, signal
from sqlalchemy import event, orm

@event.listens_for(orm.Session, "do_orm_execute")
def note(state):
    row = state.parameters[0] if state.is_executemany else state.parameters or {}
    state.session.info["order"] = row.get("order_id")

@event.listens_for(orm.Session, "before_commit")
def before(session):
    for plan in pathlib.Path().glob(f"{session.info.get('order')}.*.kill"):
        session.info["victim"] = os.getpid() if plan.read_text() == "process" else 0
        plan.unlink()  # now: another transaction's kill may come during this commit
        if "before" in plan.name:
            kill(session)

@event.listens_for(orm.Session, "after_commit")
def kill(session):
    if "victim" in session.info:
        os.kill(session.info["victim"], signal.SIGKILL)
"""


def write_files(page: str, folder: Path, replace: Mapping[str, str], *, section: str = "reference") -> None:
    for block in blocks(ROOT / "docs" / section / page):
        if block.file is not None:
            text = block.text
            for written, there in replace.items():
                text = text.replace(written, there)
            (folder / block.file).write_text(text)


def plan_kills(module: Path, orders: range) -> None:
    """Plans one kill in the transaction of each of ``orders``. Half of them hit the whole process group, and the others
    only the process, which in Celery is a child. Each kill removes its file."""
    module.with_name("killer.py").write_text(_KILLER)
    module.write_text("import killer\n" + module.read_text())
    for number, order in enumerate(orders):
        module.with_name(f"{order}.{'after' if number % 2 else 'before'}.kill").write_text("process" if number & 2 else "group")


def kills_left(folder: Path) -> int:
    return len(list(folder.glob("*.kill")))


@contextmanager
def started(command: str, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command in a process group of its own, and kills the group at the end. Its output goes to ``log``."""
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONDONTWRITEBYTECODE": ""}
    with (
        (folder / "log").open("wb") as log,
        subprocess.Popen(
            command.split(),
            cwd=folder,
            env=environment,
            stdout=log,
            stderr=log,
            start_new_session=True,
        ) as process,
    ):
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def log_of(folder: Path) -> str:
    return (folder / "log").read_text()[-3000:]


def invoices(url: str) -> dict[str, int]:
    with closing(open_store(url).connect()) as connection:
        [(effects, orders)] = connection.execute(Sql("select count(*), count(distinct order_id) from invoices")).rows
    return {"effects": effects, "double_effects": effects - orders}
