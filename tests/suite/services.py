"""Finds out which services the selected tests need, starts them, and decides what happens when one is missing.

A test needs a service when it uses one of the fixtures in `VARIABLES` (directly or through another fixture), or when it
is marked `needs("kafka")`, which is for tests that choose their fixture while they run. `scripts/services` installs and
starts each needed service whose variable is not set. If it cannot, the test is deselected, and the last line of the run says
what was not tested; with `CI=true` the test fails instead. Nothing is ever skipped.
"""

import os
import shlex
import subprocess
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.network.hosts import can_make_hosts
from tests.releases.listed import has_history

ROOT = Path(__file__).parents[2]
SCRIPT = ROOT / "scripts" / "services"
VARIABLES = {
    "postgresql_url": "BOTHENDS_TEST_POSTGRESQL_URL",
    "postgresql18_url": "BOTHENDS_TEST_POSTGRESQL18_URL",
    "kafka_url": "BOTHENDS_TEST_KAFKA_URL",
    "kafka_proxied_url": "BOTHENDS_TEST_KAFKA_PROXIED_URL",
    "amqp_url": "BOTHENDS_TEST_AMQP_URL",
    "redis_url": "BOTHENDS_TEST_REDIS_URL",
    "sqs_url": "BOTHENDS_TEST_SQS_URL",
    "pubsub_url": "BOTHENDS_TEST_PUBSUB_URL",
    "servicebus_url": "BOTHENDS_TEST_SERVICEBUS_URL",
    "mqtt_url": "BOTHENDS_TEST_MQTT_URL",
    "registry_url": "BOTHENDS_TEST_REGISTRY_URL",
    "pgbouncer_url": "BOTHENDS_TEST_PGBOUNCER",
    "prometheus_url": "BOTHENDS_TEST_PROMETHEUS",  # a program's path; only for `needs`
    "chromium_url": "BOTHENDS_TEST_CHROMIUM",
}
ORDERS = Path(os.environ.get("BOTHENDS_TEST_ORDERS") or ROOT / ".." / "shared" / "data" / "online-retail").resolve()
_SERVED_BY = {"kafka_proxied": "kafka", "amqp": "rabbitmq"}
"""The names that ``scripts/services`` has for them, where they differ."""
UNTESTED = pytest.StashKey[set[str]]()


def needed_by(item: pytest.Item) -> set[str]:
    needed = {name.removesuffix("_url") for name in getattr(item, "fixturenames", ()) if name in VARIABLES}
    for marker in item.iter_markers("needs"):
        for service in marker.args:
            if f"{service}_url" not in VARIABLES:
                known = ", ".join(sorted(name.removesuffix("_url") for name in VARIABLES))
                raise pytest.UsageError(f"{item.nodeid}: needs({service!r}) is unknown; there are: {known}")
            needed.add(service)
    return needed


def used_by(item: pytest.Item) -> set[str]:
    """Returns the running services that the test uses. A test in network namespaces needs only their programs."""
    return set() if item.get_closest_marker("namespaces") else needed_by(item)


def served_by(item: pytest.Item) -> set[str]:
    """Returns what the test uses, by the names of ``scripts/services``."""
    return {_SERVED_BY.get(service, service) for service in used_by(item)}


def _missing(item: pytest.Item) -> set[str]:
    return {service for service in needed_by(item) if not os.environ.get(VARIABLES[f"{service}_url"])}


def _start(services: set[str]) -> None:
    """A service that cannot be started says why on stderr, and its variable stays unset."""
    names = sorted({_SERVED_BY.get(service, service) for service in services})
    printed = subprocess.run([SCRIPT, "up", *names], stdout=subprocess.PIPE, text=True, check=False)
    for line in printed.stdout.splitlines():
        variable, _, value = shlex.split(line)[1].partition("=")
        os.environ[variable] = value


def pytest_configure(config: pytest.Config) -> None:
    config.stash[UNTESTED] = set()
    config.addinivalue_line("markers", "needs(*services): needs these services; see tests/suite/services.py")
    config.addinivalue_line("markers", "orders: needs the real order data; deselected where the folder is absent")
    config.addinivalue_line("markers", "history: runs the code of a release; deselected in a clone without git's history")
    config.addinivalue_line("markers", "namespaces: runs its servers on hosts of its own; deselected where none can be made")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    yield  # what -k and -m leave out needs nothing
    wanted = {service for item in items for service in _missing(item)}
    if config.getoption("collectonly"):
        return
    if wanted:
        _start(wanted)
    in_ci = os.environ.get("CI", "").lower() in {"1", "true"}
    kept, deselected = [], []
    for item in items:
        missing = set() if in_ci else _missing(item)
        if item.get_closest_marker("orders") and not ORDERS.is_dir():
            missing.add("the order data")
        if item.get_closest_marker("history") and not has_history():
            missing.add("git's history")
        if item.get_closest_marker("namespaces") and not can_make_hosts():
            missing.add("network namespaces (they need root and iproute2)")
        config.stash[UNTESTED] |= missing
        (deselected if missing else kept).append(item)
    if deselected:
        config.hook.pytest_deselected(items=deselected)
        items[:] = kept


def pytest_runtest_setup(item: pytest.Item) -> None:
    if missing := _missing(item):
        variables = ", ".join(VARIABLES[f"{service}_url"] for service in sorted(missing))
        pytest.fail(f"{variables} not set: with CI=true a missing service is a failure", pytrace=False)


def pytest_sessionfinish(session: pytest.Session) -> None:
    if (output := getattr(session.config, "workeroutput", None)) is not None:  # a process of pytest-xdist
        output["untested"] = sorted(session.config.stash[UNTESTED])


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: pytest.Session) -> None:
    node.config.stash[UNTESTED] |= set(getattr(node, "workeroutput", {}).get("untested", ()))


def pytest_unconfigure(config: pytest.Config) -> None:
    """Writes the last line of the run, below pytest's own count."""
    if (untested := config.stash.get(UNTESTED, None)) and not hasattr(config, "workerinput"):
        config.get_terminal_writer().line(f"not tested, because missing: {', '.join(sorted(untested))} (see CONTRIBUTING.md)")
