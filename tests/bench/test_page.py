"""The page and the plots are made from the results alone."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from bench import page, summary
from bench.__main__ import NAMES, PAGE, RESULTS
from bench.figures import figure, goal, report
from bench.sections import HEADLINE

MACHINE = {
    "cpu": "Pretend 3000",
    "cores": 2,
    "memory_gb": 24.0,
    "kernel": "6.1",
    "python": "3.11.7",
    "postgresql": "15.18",
    "psycopg": "3.2",
    "confluent-kafka": "2.16",
    "bothends": "0.1",
}


def result(name: str, *, measured: float = 0.7, series: bool = False) -> dict[str, Any]:
    ratio = figure([measured, measured + 0.05, measured - 0.05], "of the client's rate", 3)
    points = {"columns": ["s", "events", "rss_mb"], "points": [[0, 0, 50], [1, 1000, 60]]} if series else None
    return {
        "bench": name,
        "quick": False,
        "measured_at": "2026-01-01T00:00:00Z",
        **report(
            f"Title of {name}",
            "How it was done.",
            "What it leaves out.",
            setting={"events": 1000, "body_bytes": 200},
            figures={"ratio": ratio, "rate_per_s": figure([123456.0], "events/s")},
            goals=[goal("relay against client", ratio, "at least", 0.6)],
            series=points,
        ),
        "load": {"before": 0.1, "mean": 2.5, "max": 3.0, "seconds": 61.2},
        "machine": MACHINE,
    }


@pytest.fixture
def results(tmp_path: Path) -> Path:
    folder = tmp_path / "bench" / "results"
    folder.mkdir(parents=True)
    (tmp_path / "docs").mkdir()
    return folder


def put(folder: Path, *found: dict[str, Any]) -> None:
    for each in found:
        (folder / f"{each['bench']}.json").write_text(json.dumps(each))


def test_results_come_in_the_order_of_the_names(results: Path) -> None:
    put(results, result("worker"), result("relay"))
    assert [each["bench"] for each in page.load(("relay", "latency", "worker"), results)] == ["relay", "worker"]


def test_a_bench_without_a_section_is_shown_in_its_own_words_and_without_goals() -> None:
    text = page.text([result("relay", measured=0.5)], "../bench/results")
    assert "## Title of relay\n\nHow it was done." in text
    assert "What it does not say: What it leaves out." in text
    assert "| rate_per_s | 123,000 | events/s |" in text
    assert "Setting: events 1000, body bytes 200." in text
    assert "relay against client" not in text


def test_machine_date_and_load_are_said_once() -> None:
    found = [result("relay"), result("worker")]
    for each, busy in zip(found, (3, 9), strict=True):
        each["load"] |= {"busy_before_percent": busy}
    (line,) = [line for line in page.text(found, "results").splitlines() if "Pretend 3000" in line or "2026" in line]
    assert line.startswith("Measured on 2026-01-01 on Pretend 3000 with 2 cores")
    assert line.endswith("at most 9 % busy.")


@pytest.mark.parametrize("other", [{"machine": MACHINE | {"cpu": "Other 4000"}}, {"measured_at": "2025-01-01T00:00:00Z"}])
def test_a_result_of_another_run_is_named(other: dict[str, Any]) -> None:
    text = page.text([result("worker") | other, result("relay"), result("latency")], "results")
    runs = [line.rpartition("): ")[2] for line in text.splitlines() if line.startswith("- 202")]
    assert sorted(runs) == ["`relay`, `latency`", "`worker`"]


def test_a_section_shows_figures_ratios_and_settings_and_no_row_that_was_not_measured() -> None:
    found = result("relay")
    found["figures"]["other_per_s"] = figure([61728.0], "events/s")
    words = "{events}: {ratio:spread}, {other_per_s/rate_per_s}\n| {rate_per_s} |\n| {absent} |\n"
    assert page._filled(words, found) == "1,000: 0.7 (0.65 to 0.75), 0.5\n| 123,000 |\n"
    assert page._filled(words + "{absent}\n", found) == ""


def test_each_bench_of_this_project_has_its_section() -> None:
    found = page.load(NAMES, RESULTS)
    text = page.text(found, "results")
    assert [each["bench"] for each in found if each["how"] in text] == [], "write or repair it in bench/sections.py"


@pytest.mark.parametrize(("ours", "rate", "time"), [(30, "ahead", "behind"), (11, "level", "level"), (5, "behind", "ahead")])
def test_the_results_decide_where_the_summary_lists_a_comparison(ours: int, rate: str, time: str) -> None:
    for unit, verdict in {"per_s": rate, "alone_ms": time}.items():
        text = summary.text({f"sagas.bothends_{unit}": {"median": ours}, f"sagas.dbos_{unit}": {"median": 10}})
        assert re.findall(r"Where bothends is (\w+)", text) == [verdict]
        assert f"| {ours / 10:g} × DBOS |" in text


def test_the_summary_of_this_project_has_every_comparison() -> None:
    text = summary.text(page.all_figures(page.load(NAMES, RESULTS)))
    assert text.count(" × ") == sum(len(comparison.peers) for comparison in summary.COMPARISONS)


@pytest.mark.slow
def test_the_plot_is_linked_and_the_same_results_give_the_same_bytes(results: Path) -> None:
    put(results, result("worker"), result("kill", series=True))
    target = results.parents[1] / "docs" / "benchmarks.md"
    page.write(NAMES, results, target)
    (link,) = re.findall(r"\]\(([^)]+)\)", target.read_text())
    assert (target.parent / link).read_text().startswith("<?xml")
    before = {path.name: path.read_bytes() for path in [*results.glob("*.svg"), target]}
    page.write(NAMES, results, target)
    assert before == {path.name: path.read_bytes() for path in [*results.glob("*.svg"), target]}


@pytest.mark.slow
def test_only_the_table_of_the_readme_is_replaced(results: Path) -> None:
    put(results, result("latency") | {"figures": {f"{one}_p50_ms": figure([2.54], "ms", 2) for one in ("wal", "poll")}})
    readme = results.parents[1] / "README.md"
    readme.write_text("| first |\n\n## Speed\n\nBefore.\n\n| old |\n| row |\n\nAfter.\n\n| last |\n")
    page.write(NAMES, results, readme.parent / "docs" / "benchmarks.md")
    table = page.headline(page.load(NAMES, results))
    assert "2.5 ms when it polls" in table
    assert readme.read_text() == f"| first |\n\n## Speed\n\nBefore.\n\n{table}\nAfter.\n\n| last |\n"


def test_without_results_the_page_says_to_measure_first(results: Path) -> None:
    with pytest.raises(SystemExit, match="measure first"):
        page.write(NAMES, results, results / "page.md")


def test_the_page_of_this_project_belongs_to_its_results() -> None:
    found = page.load(NAMES, RESULTS)
    assert {each["bench"] for each in found} == {path.stem for path in RESULTS.glob("*.json")} <= set(NAMES)
    assert not any(each["quick"] for each in found)
    assert PAGE.read_text() == page.text(found, "../bench/results")


def test_the_speed_in_the_readme_is_that_of_the_results() -> None:
    table = page.headline(page.load(NAMES, RESULTS))
    assert table.count("\n") == HEADLINE.count("\n")
    assert table in (PAGE.parents[1] / "README.md").read_text("utf-8")
