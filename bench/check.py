"""How long one ``bothends check`` of unchanged code takes, from the start of the command to its verdict."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from contextlib import nullcontext
from pathlib import Path
from typing import Any

from bench import places
from bench.figures import figure, goal, report

ROUNDS = 3
FOLDER = Path(__file__).parents[1] / "tests" / "explorer" / "blind"
PROGRAMS = {"celery": "prepaid_calls", "django": "article_search", "fastapi": "on_call_rota", "sqlite": "leave_accrual"}
LIMIT_S = 30


def measure(rounds: int | None = None, quick: bool = False) -> dict[str, Any]:
    count = rounds or (1 if quick else ROUNDS)
    figures = {f"{kind}_s": figure([checked_s(name) for _ in range(count)], "s", 1) for kind, name in PROGRAMS.items()}
    return report(
        "The check of unchanged code",
        """Programs of the tests, each with one bug and one or two sample calls, are checked by the command with its default
        settings. The time includes Python's start, the imports and the copy of the database.""",
        """The programs have a few tables and a dozen steps. The role is a superuser, so each run's start state is restored
        without a clone.""",
        setting={"rounds": count},
        figures=figures,
        goals=[
            goal(f"the check of {what}", figures[name], "at most", LIMIT_S)
            for what, name in (("a Celery task", "celery_s"), ("a Django view", "django_s"))
        ],
    )


def checked_s(name: str) -> float:
    about = tomllib.loads((FOLDER / name / "program.toml").read_text())
    database = places.database(tables=False) if about["database"] == "postgresql" else nullcontext("")
    with tempfile.TemporaryDirectory(prefix="bothends-bench-") as folder, database as url:
        shutil.copytree(FOLDER / name, folder, dirs_exist_ok=True)
        shutil.copy(FOLDER / name / "wrong.py", Path(folder) / "app.py")
        environment = os.environ | about.get("env", {}) | {"DATABASE_URL": url}
        subprocess.run([sys.executable, "prepare.py"], cwd=folder, env=environment, check=True, capture_output=True)
        began = time.perf_counter()
        done = subprocess.run(
            [sys.executable, "-m", "bothends", "check", *about["arguments"]], cwd=folder, env=environment, capture_output=True
        )
        if done.returncode != 1:
            raise RuntimeError(f"the check of {name} has not found its bug: {done.stderr.decode()}")
        return time.perf_counter() - began
