"""Rules on how the rooms are joined that ``[tool.importlinter]`` cannot say."""

import ast
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
MAY_KNOW_DATABASES = {"demo", "explorer", "stores", "testing"}
KNOW_NOTHING = {"__init__", "__main__", "errors", "events", "ids", "message"}


def test_no_room_is_left_out_of_the_contract_on_databases() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (databases,) = (one for one in contracts if "bothends.stores.postgresql" in one.get("forbidden_modules", ()))
    package = ROOT / "src" / "bothends"
    rooms = {path.stem for path in (*package.glob("*.py"), *(init.parent for init in package.glob("*/__init__.py")))}
    assert {f"bothends.{room}" for room in rooms - MAY_KNOW_DATABASES - KNOW_NOTHING} == set(databases["source_modules"])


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


def test_each_relay_and_worker_of_the_package_gets_its_features_from_the_wiring() -> None:
    """Without them the engine runs all the same, and nothing says that no event is verified."""
    needed = {"Relay": "hooks=wiring.relay_hooks", "Worker": "features=wiring"}
    calls = [
        (f"{path.relative_to(ROOT)}:{node.lineno}", name, {ast.unparse(keyword) for keyword in node.keywords})
        for path in (ROOT / "src").rglob("*.py")
        if any(f"{name}(" in path.read_text("utf-8") for name in needed)
        for node in ast.walk(ast.parse(path.read_text("utf-8")))
        if isinstance(node, ast.Call) and (name := ast.unparse(node.func).rpartition(".")[2]) in needed
    ]
    assert {name for _, name, _ in calls} == set(needed)
    assert [place for place, name, keywords in calls if needed[name] not in keywords] == []
