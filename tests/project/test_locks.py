"""The page about the code names every lock of a worker, and there are few."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[2]
KINDS = {"Lock", "RLock", "Condition", "Event", "Semaphore", "BoundedSemaphore", "Barrier", "Queue", "SimpleQueue"}


def makes_one(node):
    made = [one.func for one in ast.walk(node) if isinstance(one, ast.Call)]
    made += [one.value for one in ast.walk(node) if isinstance(one, ast.keyword) and one.arg == "default_factory"]
    return sum(getattr(one, "attr", getattr(one, "id", "")) in KINDS for one in made)


def test_at_most_seven_locks_conditions_and_events_each_named_on_the_page():
    trees = [
        ast.parse(path.read_text())
        for folder in ("worker", "handling")
        for path in (ROOT / "src/bothends" / folder).rglob("*.py")
    ]
    names = [
        f"{owner.name}.{ast.unparse(line.targets[0] if isinstance(line, ast.Assign) else line.target).removeprefix('self.')}"
        for tree in trees
        for owner in tree.body
        if isinstance(owner, ast.ClassDef)
        for line in ast.walk(owner)
        if isinstance(line, ast.Assign | ast.AnnAssign) and makes_one(line)
    ]
    assert 0 < len(names) == sum(map(makes_one, trees)) <= 7
    page = (ROOT / "docs/explanation/the-code.md").read_text()
    assert [name for name in names if f"| `{name}` |" not in page] == []
