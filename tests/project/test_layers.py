"""Rules on the layers of the package that ``[tool.importlinter]`` cannot express."""

import ast
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
MAY_KNOW_DATABASES = {"demo", "explorer", "stores", "testing"}
KNOW_NOTHING = {"__init__", "__main__", "errors", "message"}
PACKAGE = ROOT / "src" / "bothends"
FEATURES = ("erasure", "jobs", "limits", "lost_events", "outages", "requests", "sagas", "timers")
NAMES_OF_FEATURES = re.compile(r"saga|django|timer(?!Handle)|manifest", re.IGNORECASE)
TASK = re.compile(r"(?<![a-z])task", re.IGNORECASE)
ASYNCIO_TASK = re.compile(r"asyncio\W*task\w*|\btasks\.py|tasks and threads|\._tasks\b|worker\.tasks\b", re.IGNORECASE)


def test_no_package_is_left_out_of_the_contract_on_databases() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (databases,) = (rule for rule in contracts if "bothends.stores.postgresql" in rule.get("forbidden_modules", ()))
    names = {path.stem for path in (*PACKAGE.glob("*.py"), *(init.parent for init in PACKAGE.glob("*/__init__.py")))}
    assert {f"bothends.{name}" for name in names - MAY_KNOW_DATABASES - KNOW_NOTHING} == set(databases["source_modules"])


def test_the_top_level_has_at_most_thirty_one_entries() -> None:
    entries = {path.relative_to(PACKAGE).parts[0] for path in PACKAGE.rglob("*.*") if path.suffix != ".pyc"}
    assert len(entries) <= 31


def features_named_in(source: str) -> set[str]:
    """A task is taken for Django's, unless the text calls it asyncio's, or the module works with asyncio."""
    names = set(NAMES_OF_FEATURES.findall(source))
    return names if "asyncio.Task" in source else names | set(TASK.findall(ASYNCIO_TASK.sub("", source)))


def test_no_file_of_the_engine_names_a_saga_a_django_task_a_timer_or_a_manifest() -> None:
    paths = list((PACKAGE / "engine").rglob("*.py"))
    assert paths
    named = {str(path.relative_to(PACKAGE)): features_named_in(path.read_text("utf-8")) for path in paths}
    assert {path: names for path, names in named.items() if names} == {}, "let the feature set a policy, or add a hook"


def test_a_feature_is_recognised_in_code_and_in_comments() -> None:
    assert features_named_in("if consumer.saga or task_of(message):  # see _Timers") == {"saga", "task", "Timer"}
    assert features_named_in("# An asyncio task has an asyncio.TimerHandle.") == set()


def test_each_feature_has_one_folder() -> None:
    folders = {path.parent.name for path in (PACKAGE / "features").glob("*/__init__.py")}
    assert folders == {*FEATURES, "first_release"}


def test_only_the_wiring_creates_the_configuration_of_a_consumer() -> None:
    creating = [path for path in PACKAGE.rglob("*.py") if re.search(r"\bConsumerRuntime\(", path.read_text("utf-8"))]
    assert creating == [PACKAGE / "features" / "wiring.py"]


@pytest.mark.slow
def test_the_command_line_imports_explorer_demo_and_test_kit_only_when_they_are_asked_for() -> None:
    program = """
import pkgutil, sys
from importlib import import_module
import bothends.cli
for module in pkgutil.iter_modules(bothends.cli.__path__, "bothends.cli."):
    import_module(module.name)
print(*(name for name in sys.modules if name.startswith(("bothends.demo", "bothends.explorer", "bothends.testing"))))
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == []


def test_each_relay_of_the_package_gets_its_features_from_the_wiring() -> None:
    """Without them a relay publishes all the same, and nothing says that it keeps no event and fires no timer."""
    hooks = {
        f"{path.relative_to(ROOT)}:{node.lineno}": [ast.unparse(keyword) for keyword in node.keywords if keyword.arg == "hooks"]
        for path in PACKAGE.rglob("*.py")
        if "Relay(" in path.read_text("utf-8")
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == "Relay"
    }
    assert hooks
    assert [place for place, given in hooks.items() if given != ["hooks=wiring.relay_hooks"]] == []
