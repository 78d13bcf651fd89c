"""The importer of the inbox reference is killed and started again: each line is written once."""

from __future__ import annotations

import signal
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.acceptance.ground import server_url
from tests.acceptance.recipes import invoices, log_of, plan_kills, started, write_files
from tests.conftest import fresh_database


def write_importer(url: str, folder: Path) -> Path:
    write_files("inbox.md", folder, {"sqlite:///billing.db": url, 'engine("postgresql:': 'engine("postgresql+psycopg:'})
    return folder / "importer.py"


def play(url: str, folder: Path, *, lines: int, kills: int) -> dict[str, Any]:
    apply(open_store(url))
    plan_kills(write_importer(url, folder), range(1_000, lines, lines // kills))
    (folder / "lines.csv").write_text("order_id,cents\n" + "".join(f"{number},1450\n" for number in range(lines)))
    for status in [-signal.SIGKILL] * kills + [0]:
        with started("python importer.py lines.csv", folder) as process:
            assert process.wait(240) == status, log_of(folder)
    found = invoices(url)
    return found | {"kills": kills, "ok": found == {"effects": lines, "double_effects": 0}}


def prove(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    found = {}
    with fresh_database(server_url(pg)) as postgresql, tempfile.TemporaryDirectory() as folder:
        for name, url in (("sqlite", f"sqlite:///{folder}/billing.db"), ("postgresql", postgresql)):
            found[name] = play(url, Path(folder), lines=100_000, kills=10)
            tell(f"{name}: {found[name]}")
    return {**found, "ok": all(one["ok"] for one in found.values())}
