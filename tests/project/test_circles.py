"""No file of the package imports itself by way of others. Imports in functions and under ``TYPE_CHECKING`` count."""

from graphlib import CycleError, TopologicalSorter

import grimp
import pytest

pytestmark = pytest.mark.slow


def circle_in(package: str) -> list[str]:
    """Returns one circle of files, each of which imports the next; or an empty list."""
    graph = grimp.build_graph(package, cache_dir=None)
    try:
        TopologicalSorter({module: graph.find_modules_that_directly_import(module) for module in graph.modules}).prepare()
    except CycleError as error:
        return error.args[1]
    return []


def test_no_circle_of_files():
    circle = circle_in("bothends")
    assert not circle, f"{' imports '.join(circle)}; move what they share to a file below them, or give one a Protocol"


def test_a_circle_through_a_function_and_an_annotation_is_found(tmp_path, monkeypatch):
    package = tmp_path / "circling"
    package.mkdir()
    for name, text in {
        "__init__": "",
        "a": "import circling.b",
        "b": "def late():\n    import circling.c",
        "c": "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import circling.a",
    }.items():
        (package / f"{name}.py").write_text(f"{text}\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert "".join(module[-1] for module in circle_in("circling")) in ("abca", "bcab", "cabc")
