"""A real Prometheus answers the Grafana file, the alert rules and the autoscaler's query."""

import json
import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

import pytest
import yaml

from bothends.admin.problem_kinds import KINDS, ProblemKind
from bothends.telemetry.metrics import OF_DATABASES, OF_PROCESSES
from tests.cli.test_processes import APP, Project
from tests.docs.metrics import reference
from tests.docs.pages import ROOT, blocks
from tests.telemetry.metrics.scraping import address, curl
from tests.waiting import HANG_S, until

pytestmark = pytest.mark.slow

ALERTS = ROOT / "examples/monitoring/alerts.yaml"
GRAFANA = ALERTS.with_name("grafana.json")
GUIDE = ROOT / "docs/how-to/metrics.md"
REFERENCE = ROOT / "docs/reference/metrics.md"
RULES = {
    rule["alert"].removeprefix("Bothends"): rule["expr"] for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]
}
PANELS = {
    panel["title"]: re.sub(r"\$\w+", ".*", panel["targets"][0]["expr"].replace("$__rate_interval", "1m"))
    for panel in json.loads(GRAFANA.read_text())["panels"]
}
OF_MANIFESTS = {
    "Missing events": "events_missing",
    "Missing manifests": "manifests_missing",
    "Time not yet verified": "verified_age_seconds",
}
"""Panels that stay empty without ``outbox_keep``, with their metrics."""
[SCALER] = [
    yaml.safe_load(block.text)["spec"]["triggers"][0]["metadata"]["query"]
    for block in blocks(REFERENCE)
    if block.file == "scaler.yaml"
]
METRICS = OF_DATABASES | OF_PROCESSES
HEALTHY = dict.fromkeys(METRICS.keys() - {"alerts_firing"}, 0) | dict.fromkeys(
    ("database_up", "broker_up", "relays_alive", "consumer_info", "consumer_alive", "process_live"), 1
)
TROUBLE = {
    "GaugesMissing": {"alerts_unsent": "_"},
    "Critical": {"alerts_firing": 1},
    "LogRetained": {"outbox_retained_bytes": 10**9},
    "LoopStuck": {"process_live": 0},
    "Restarting": {"process_restarts_total": "0+1"},
}


def test_the_reference_is_current_and_the_files_name_only_its_metrics() -> None:
    assert REFERENCE.read_text() == reference()
    for file in (ALERTS, GRAFANA, GUIDE, REFERENCE):
        assert {name.removesuffix("_bucket") for name in re.findall(r"bothends_(\w+)", file.read_text())} <= set(METRICS)


def test_a_name_says_whether_to_add_up() -> None:
    assert {name for name, one in METRICS.items() if one.kind != "gauge" or name.startswith("process_")} == set(OF_PROCESSES)


def _case(changed: dict[str, object], query: str, wanted: dict[str, float]) -> dict[str, object]:
    """A test for promtool: two processes have reported these values for twenty minutes."""
    series = []
    for name, value in (HEALTHY | changed).items():
        labels = "".join(f'{label}="shop.x",' for label in METRICS[name].labels.split())
        values = f"{value}x20" if isinstance(value, str) else f"{value}+0x20"
        series += [{"series": f'bothends_{name}{{{labels}instance="{n}"}}', "values": values} for n in (1, 2)]
    return {
        "interval": "1m",
        "input_series": series,
        "promql_expr_test": [
            {
                "expr": query,
                "eval_time": "20m",
                "exp_samples": [{"labels": key, "value": value} for key, value in wanted.items()],
            }
        ],
    }


def _case_of_every_kind() -> dict[str, object]:
    """Each kind fires once for a consumer and once for an outbox, although two processes report it. One kind is not listed."""
    kinds = [*(kind for kind in KINDS if kind.alert != "never"), ProblemKind("of_a_later_release", "")]
    series = ['bothends_consumer_info{consumer="shop.x",owner="team",runbook="wiki",']
    wanted = []
    for kind in kinds:
        for where, routing in (("shop.x", ',consumer="shop.x",owner="team",runbook="wiki"'), ("outbox shop", "")):
            labels = f'kind="{kind.name}",where="{where}"'
            series.append(f"bothends_alerts_firing{{{labels},")
            wanted.append(f'{{{labels},severity="{"critical" if kind.critical else "warning"}"{routing}}}')
    return {
        "interval": "1m",
        "input_series": [{"series": f'{name}instance="{n}"}}', "values": "1"} for name in series for n in (1, 2)],
        "promql_expr_test": [
            {
                "expr": "sum without (alertname, alertstate) (ALERTS{alertstate='firing'})",
                "eval_time": "0m",
                "exp_samples": [{"labels": labels, "value": 1} for labels in wanted],
            }
        ],
    }


@pytest.mark.needs("prometheus")
def test_each_alert_fires_for_its_trouble_alone_and_the_scaler_keeps_its_limit(tmp_path: Path) -> None:
    assert {*TROUBLE, "Warning"} == RULES.keys()
    firing = 'max by (alertname) (ALERTS{alertstate="firing"})'
    cases = [_case(changed, firing, {f'{{alertname="Bothends{name}"}}': 1}) for name, changed in TROUBLE.items()]
    cases += [_case({}, firing, {}), _case_of_every_kind()]
    for work, useful, workers in ((0, 0, 0), (1, 1, 1), (2500, 12, 3), (50_000, 1, 1)):
        cases.append(_case({"consumer_work": work, "consumer_useful_workers": useful}, SCALER, {"{}": workers}))
    cases += [_case({metric: 7}, PANELS[title], {'{consumer="shop.x"}': 7}) for title, metric in OF_MANIFESTS.items()]
    (tmp_path / "cases.yaml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": cases}))
    promtool = Path(os.environ["BOTHENDS_TEST_PROMETHEUS"]).with_name("promtool")
    subprocess.run([promtool, "test", "rules", tmp_path / "cases.yaml"], check=True, timeout=HANG_S)


@contextmanager
def prometheus(folder: Path, urls: list[str]) -> Iterator[Callable[[str], list[float]]]:
    """Runs a Prometheus that scrapes the URLs, and yields a function that asks it."""
    (folder / "prometheus.yml").write_text(
        json.dumps(
            {
                "global": {"scrape_interval": "1s"},
                "rule_files": [str(ALERTS)],
                "scrape_configs": [{"job_name": "shop", "static_configs": [{"targets": [url.split("/")[2] for url in urls]}]}],
            }
        )
    )
    log = folder / "prometheus.log"
    with (
        log.open("w") as errors,
        subprocess.Popen(
            [
                os.environ["BOTHENDS_TEST_PROMETHEUS"],
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=data",
                "--web.listen-address=127.0.0.1:0",
            ],
            cwd=folder,
            stderr=errors,
        ) as process,
    ):
        try:
            until(lambda: "Server is ready" in log.read_text(), said=log.read_text)
            where = until(lambda: re.search(r'"Listening on".* address=(\S+)\s', log.read_text()), said=log.read_text)[1]

            def ask(query: str) -> list[float]:
                status, body = curl(f"http://{where}/api/v1/query?query={quote(query)}")
                assert status == 200, (query, body)
                return [float(one["value"][1]) for one in json.loads(body)["data"]["result"]]

            yield ask
        finally:
            process.kill()


@pytest.mark.needs("prometheus")
def test_a_backlog_is_counted_once_however_many_processes_live(project: Project) -> None:
    """120 events wait for a topic that is missing, and 120 more for a consumer without a worker."""
    (project.folder / "shop.py").write_text(APP + 'shop.consumer("audit").handle(OrderPlaced)(lambda order, ctx: None)\n')
    project.call("topics", "create")
    project.place(0, 240)
    project.sql("update bothends_outbox set topic = 'missing' where seq % 2")
    relays = [
        project.start(*command, "--metrics-port", "0", BOTHENDS_CREATE_TOPICS="false")
        for command in (["relay"], ["relay"], ["run", "--consumers", "audit"])
    ]
    readers = [project.start("metrics", "--port", "0", BOTHENDS_ALERT_AFTER_S="0") for _ in range(4)]
    with prometheus(project.folder, [address(one) for one in relays + readers]) as ask:

        def reads(wanted: dict[str, float]) -> None:
            wanted = {**wanted, PANELS["Events waiting"]: 120, PANELS["Lag"]: 120, SCALER: 1}
            until(
                lambda: all(ask(query) == [value] for query, value in wanted.items()),
                said=lambda: {query: ask(query) for query in wanted},
            )

        def empty() -> set[str]:
            return {title for title, query in PANELS.items() if not ask(query)}

        reads({"sum(up)": 7, PANELS["Relays alive"]: 3, "count(bothends_outbox_pending)": 4})
        until(lambda: ask(f'({RULES["Critical"]}) and on (kind) bothends_alerts_firing{{kind="no_worker"}}') == [1])
        until(lambda: empty() == OF_MANIFESTS.keys(), said=empty)
        for rule in RULES.values():
            ask(rule)
        readers[0].process.kill()
        readers[1].stop()
        reads({"count(bothends_outbox_pending)": 2})
        for relay in relays:
            relay.stop()
        reads({PANELS["Relays alive"]: 0})
