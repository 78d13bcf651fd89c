"""Processes that stand by, and what a start may cost: counted in modules, because seconds depend on the machine."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bothends.runtime.child_link import CANNOT, IDLE, WORKS, SpareProcess, spawn, standing_by
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
SUPERVISED = "tests.runtime.supervised"

APP = """
from dataclasses import dataclass
from bothends import Service, event

@event("order.placed", key="id", topic="standby-orders")
@dataclass(frozen=True)
class OrderPlaced:
    id: str

shop = Service("shop")
stock = shop.consumer("stock", owner="us", start="latest")

@stock.handle(OrderPlaced)
def deduct(order: OrderPlaced) -> None:
    pass
"""

PREPARED = f"""
import asyncio, json, sys
from bothends.runtime import child
from bothends.service.application import load
from bothends.runtime.assembly import RelayAndWorkerBuilder, prepare
prepare(load("app"))
before = set(sys.modules)
async def begin():
    changed = asyncio.Event()
    builder = RelayAndWorkerBuilder(load("app"), changed)
    async with builder.threads({{"role": sys.argv[1], "stop_timeout_s": {HANG_S}}}) as threads:
        threads.start()
        while not threads.is_ready():
            changed.clear()
            await changed.wait()
        assert threads.first_error() is None, threads.first_error()
        assert await asyncio.to_thread(threads.stop, {HANG_S})
asyncio.run(begin())
print(json.dumps(sorted(set(sys.modules) - before)))
"""


def modules_after(code: str, *arguments: str, cwd: Path, **environ: str) -> set[str]:
    done = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=HANG_S,
        env={**os.environ, "BOTHENDS_RUNTIME_DIR": str(cwd), **environ},
    )
    assert done.returncode == 0, done.stderr
    return set(json.loads(done.stdout.splitlines()[-1]))


def test_the_module_of_a_supervisor_command_brings_nothing_that_it_does_not_need(tmp_path: Path) -> None:
    """A supervisor that was killed must be back in a moment, on a busy machine as well."""
    code = "import json, sys; from bothends.cli.commands import build; build(['work']); print(json.dumps(list(sys.modules)))"
    loaded = modules_after(code, cwd=tmp_path)
    for heavy in (
        "rich",
        "asyncio",
        "psycopg",
        "sqlalchemy",
        "confluent_kafka",
        "pydantic",
        "ssl",
        "importlib.metadata",
        "bothends.admin",
        "bothends.cli.dead",
        "bothends.demo",
        "bothends.engine.relay",
        "bothends.engine.worker",
        "bothends.service.application",
        "bothends.service",
        "bothends.stores",
    ):
        assert heavy not in loaded, heavy


def test_the_first_child_is_on_its_way_before_the_command_line_is_read(tmp_path: Path) -> None:
    code = "import json, sys; import bothends.cli; print(json.dumps(list(sys.modules)))"
    loaded = modules_after(code, cwd=tmp_path)
    assert {name for name in loaded if name.startswith(("typer", "click", "msgspec", "bothends."))} == {
        "bothends.cli",
        "bothends.core",
        "bothends.core.thread_context",
        "bothends.runtime",
        "bothends.runtime.child_link",
        "bothends.base",
        "bothends.base.system",
        "bothends.base.system.deadline",
    }


def test_a_child_imports_relay_and_worker_before_it_waits_for_its_task(tmp_path: Path) -> None:
    code = "import json, sys; import bothends.runtime.child; print(json.dumps(list(sys.modules)))"
    assert {"bothends.service.application", "bothends.engine.relay", "bothends.engine.worker"} <= modules_after(
        code, cwd=tmp_path
    )


@pytest.mark.parametrize(
    ("check", "answer"),
    [
        ({"relays": False, "workers": True}, WORKS),
        ({"relays": True, "workers": True}, WORKS),
        ({"relays": True, "workers": False}, IDLE),
        ({"relays": False, "workers": True, "consumers": ["stokc"]}, CANNOT),
        ({"relays": True, "workers": True, "service": "shoop"}, CANNOT),
    ],
)
def test_a_spare_process_says_whether_the_application_has_what_is_wanted(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    check: dict[str, object],
    answer: bytes,
) -> None:
    (tmp_path / "app.py").write_text(APP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("bothends.runtime.child_link._ANSWER_S", HANG_S)
    flags = {"database_url": f"sqlite:///{tmp_path / 'db'}", "broker_url": f"embedded:///{tmp_path / 'log'}"}
    with standing_by(["bothends.runtime.child"]) as early:
        early[0].prepare(
            {
                "app": "app",
                "role": "both",
                "flags": flags,
                "log_format": "json",
                "log_level": "info",
                "check": {"service": None, "consumers": [], **check},
            }
        )
        assert early[0].answer() == answer


def test_a_spare_process_that_died_answers_that_it_cannot() -> None:
    with standing_by([SUPERVISED]) as early:
        early[0].process.kill()
        assert early[0].answer() == CANNOT


def test_a_relays_child_does_without_the_drivers_that_the_application_does_not_name(tmp_path: Path) -> None:
    code = "import json, sys; from bothends.runtime import assembly, child; print(json.dumps(list(sys.modules)))"
    loaded = modules_after(code, cwd=tmp_path)
    for heavy in ("rich", "typer", "psycopg", "sqlalchemy", "confluent_kafka", "pydantic", "importlib.metadata"):
        assert heavy not in loaded, heavy


@pytest.mark.parametrize("role", ["relay", "work"])
def test_what_stands_by_has_imported_what_its_work_needs(
    tmp_path: Path,
    role: str,
    pg_database: str,
    kafka_url: str,
    topic_prefix: str,
) -> None:
    (tmp_path / "app.py").write_text(APP.replace("standby-orders", f"{topic_prefix}orders"))
    apply(open_store(pg_database))
    late = modules_after(
        PREPARED,
        role,
        cwd=tmp_path,
        BOTHENDS_DATABASE_URL=pg_database,
        BOTHENDS_BROKER_URL=kafka_url,
        BOTHENDS_GROUP_PREFIX=topic_prefix[-20:],
    )
    assert {name for name in late if name.startswith(("bothends", "psycopg", "confluent"))} == set()


def test_a_spare_process_takes_any_task(tmp_path: Path) -> None:
    one = spawn(SUPERVISED)
    one.prepare({"app": "whatever"})
    one.give({"log": str(tmp_path / "log"), "does": "exits", "status": 7})
    assert one.process.wait(HANG_S) == 7
    assert (tmp_path / "log").read_text() == f"{one.process.pid}\n"
    one.drop()


def test_a_spare_process_that_nobody_needs_ends_by_itself(tmp_path: Path) -> None:
    one = spawn(SUPERVISED)
    one.prepare({})
    one.link.close()
    assert one.process.wait(HANG_S) in (0, 1)


def test_what_was_not_taken_is_dropped() -> None:
    with standing_by([SUPERVISED, SUPERVISED]) as early:
        left = list(early)
        assert all(one.is_alive() for one in early)
    assert early == []
    assert [one.process.returncode for one in left] == [-signal.SIGKILL] * 2


def test_spare_processes_are_dropped_where_the_application_is_wrong() -> None:
    def begin() -> None:
        with standing_by([SUPERVISED]) as early:
            left.extend(early)
            raise LookupError

    left: list[SpareProcess] = []
    with pytest.raises(LookupError):
        begin()
    assert [one.is_alive() for one in left] == [False]


def test_a_broken_application_is_told_by_the_child_that_runs_it_not_by_the_one_that_stands_by(tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text("raise RuntimeError('broken on purpose')")
    log = tmp_path / "log"
    task = {"app": "app", "flags": {}, "log_format": "json", "log_level": "info", "role": "work", "stop_timeout_s": 1}
    before, here = os.dup(2), Path.cwd()
    with log.open("w") as out:
        os.dup2(out.fileno(), 2)
        os.chdir(tmp_path)
        try:
            one = spawn("bothends.runtime.child")
        finally:
            os.chdir(here)
            os.dup2(before, 2)
            os.close(before)
    one.prepare(task)
    one.give(task)
    assert one.process.wait(HANG_S) == 1
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    assert [(line["role"], line["event"]) for line in lines] == [("work", "broke")]
    one.drop()
