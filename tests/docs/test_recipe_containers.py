"""Follows docs/how-to/docker-compose.md and docs/how-to/kubernetes.md, with ordinary processes in place of containers.

Each test runs its page's shell blocks, and then does what ``docker`` or ``kubectl`` would do for each of their calls. Commands,
variables, order, health checks and grace periods all come from the page's files.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

import psycopg
import pytest
import yaml

from bothends.base.config.settings import Settings
from bothends.core.stop_times import whole_stop_s
from tests.docs.containers import Container, Database, build, commands, owned_database, run_release, write_files
from tests.docs.pages import ROOT, Block, blocks
from tests.waiting import until

pytestmark = pytest.mark.slow

COMPOSE = blocks(ROOT / "docs/how-to/docker-compose.md")
KUBERNETES = blocks(ROOT / "docs/how-to/kubernetes.md")
STOP_S = whole_stop_s(Settings().stop_timeout_s)


@pytest.fixture
def database(postgresql18_url: str) -> Iterator[Database]:
    with owned_database(postgresql18_url) as created:
        yield created


def with_test_urls(variables: dict[str, str], database: Database) -> dict[str, str]:
    return {name: database.url(value) if name.endswith("_URL") else value for name, value in variables.items()}


class Compose:
    """Does what ``docker compose`` does with the guide's file."""

    def __init__(self, stack: ExitStack, directory: Path, database: Database) -> None:
        self.secrets = {name: value for name, value in re.findall(r"(\w+)=(.*)", (directory / ".env").read_text("utf-8"))}
        text = re.sub(r"\$\{(\w+):\?\}", lambda found: self.secrets[found[1]], (directory / "compose.yaml").read_text("utf-8"))
        self.services: dict[str, Any] = yaml.safe_load(text)["services"]
        self.containers: dict[str, Container] = {}
        self._stack, self._database = stack, database
        self._image, self._variables = build(directory)

    def up(self) -> None:
        order = TopologicalSorter({name: service.get("depends_on", {}) for name, service in self.services.items()})
        for name in order.static_order():
            service = self.services[name]
            for other, needs in service.get("depends_on", {}).items():
                if needs["condition"] == "service_completed_successfully":
                    self.containers[other].succeeds()
                else:
                    assert needs["condition"] == "service_healthy"
                    self.wait_until_healthy(other)
            self.containers[name] = self._postgresql(service) if name == "db" else self._application(service)
        for name in self.services.keys() - {"setup"}:
            self.wait_until_healthy(name)

    def _postgresql(self, service: Any) -> Container:
        """The test server stands for this container, so only its clients run."""
        database, password = self._database, service["environment"]["POSTGRES_PASSWORD"]
        assert (service["image"], service["environment"]["POSTGRES_USER"]) == ("postgres:18", "shop")
        database.set_password(password)
        return Container(self._stack, self._image, {"PGHOST": database.host, "PGPORT": database.port, "PGPASSWORD": password})

    def _application(self, service: Any) -> Container:
        assert service["build"] == "."
        assert service["environment"]["BOTHENDS_DATABASE_URL"].startswith(f"postgresql://shop:{self.secrets['DB_PASSWORD']}@")
        variables = self._variables | with_test_urls(service["environment"], self._database)
        return Container(self._stack, self._image, variables).start(service["command"])

    def _command(self, name: str, words: Sequence[str]) -> list[str]:
        return [self._database.name if (name, word) == ("db", "shop") else word for word in words]

    def is_healthy(self, name: str) -> bool:
        form, *command = self.services[name]["healthcheck"]["test"]
        assert form == "CMD"
        return self.containers[name].run(self._command(name, command)).returncode == 0

    def wait_until_healthy(self, name: str) -> None:
        container = self.containers[name]
        if name != "db":  # Each health check starts an interpreter, so wait for the port first.
            container.wait_for(8642 if name == "dashboard" else 9464, "/livez")
        until(lambda: self.is_healthy(name), said=None if name == "db" else container.log)

    def exec(self, name: str, command: Sequence[str]) -> str:
        return self.containers[name].output_of(self._command(name, command))


def stop_during_a_handler(workers: Sequence[Container], grace_s: float, database: Database) -> None:
    """The handler that is running at SIGTERM commits, and the workers exit within their grace period."""
    assert grace_s > STOP_S == 38
    waiting = "select 1 from pg_locks where relation = 'reserved'::regclass and not granted"
    with psycopg.connect(database.superuser_url) as blocker:
        blocker.execute("lock table reserved")
        workers[0].output_of(["python", "shop.py", "18"])
        until(lambda: database.query(waiting), said=workers[0].log)
        for worker in workers:
            worker.process.terminate()
        until(lambda: all(worker.get(9464, "/readyz") != 200 for worker in workers))
    for worker in workers:
        worker.succeeds(grace_s)
    assert database.query("select order_id from reserved order by 1") == [(17,), (18,)]


def assert_the_token_signs_in(dashboard: Container, token: str) -> None:
    assert dashboard.get(8642, "/api/health") == 401
    assert dashboard.get(8642, "/api/health", {"Authorization": f"Bearer {token}"}) == 200


def test_the_compose_file_handles_an_event_and_passes_its_health_checks(tmp_path: Path, database: Database) -> None:
    write_files(COMPOSE, tmp_path)
    calls = commands(COMPOSE, tmp_path)
    with ExitStack() as stack:
        compose = Compose(stack, tmp_path, database)
        assert set(compose.services) == {"db", "setup", "relay", "worker", "dashboard"}
        for call in calls:
            match call:
                case ["pip", "wheel", "--no-deps", _] | ["docker", "compose", "build"]:
                    pass
                case ["docker", "compose", "up", "--build", "--wait"]:
                    compose.up()
                case ["docker", "compose", "run", "--rm", name]:  # beside the running processes
                    compose.exec(name, compose.services[name]["command"])
                case ["docker", "compose", "up", "--wait"]:  # the image is unchanged, so no container is replaced
                    assert all(compose.is_healthy(name) for name in ("relay", "worker", "dashboard"))
                case ["docker", "compose", "exec", "db", *command]:
                    until(lambda: database.query("table reserved"), said=compose.containers["worker"].log)
                    assert compose.exec("db", command).split()[2:] == ["17", "(1", "row)"]
                case ["docker", "compose", "exec", name, *command]:
                    compose.exec(name, command)
                case _:
                    pytest.fail(f"this test cannot follow {call}")
        assert_the_token_signs_in(compose.containers["dashboard"], compose.secrets["WEB_TOKEN"])

        grace_s = {name: int(one.get("stop_grace_period", "10s").removesuffix("s")) for name, one in compose.services.items()}
        stop_during_a_handler([compose.containers["worker"]], grace_s["worker"], database)
        for name in ("relay", "dashboard"):
            assert grace_s[name] > STOP_S
            compose.containers[name].process.terminate()
            compose.containers[name].succeeds(grace_s[name])
        assert not any(compose.is_healthy(name) for name in ("relay", "worker", "dashboard"))


@pytest.mark.parametrize(
    ("page", "migration", "rollout"),
    [
        (COMPOSE, "docker compose run --rm setup", "docker compose up"),
        (KUBERNETES, "kubectl wait", "kubectl apply -f shop.yaml"),
    ],
    ids=["compose", "kubernetes"],
)
def test_a_release_stops_at_its_first_failure(page: list[Block], migration: str, rollout: str, tmp_path: Path) -> None:
    status, calls = run_release(page, tmp_path, failing="nothing")
    assert status == 0
    assert [step for call in calls for step in (migration, rollout) if call.startswith(step)] == [migration, rollout]
    for number, call in enumerate(calls, 1):
        assert run_release(page, tmp_path, failing=call) == (1, calls[:number])


def test_a_release_waits_for_every_deployment(tmp_path: Path) -> None:
    [manifests] = [block.text for block in KUBERNETES if block.file == "shop.yaml"]
    waits = {f"kubectl rollout status deployment/{one['metadata']['name']}" for one in yaml.safe_load_all(manifests)}
    assert waits <= set(run_release(KUBERNETES, tmp_path, failing="nothing")[1])


class Cluster:
    """Does what a cluster does with the guide's manifests."""

    def __init__(self, stack: ExitStack, directory: Path, database: Database) -> None:
        self.images: set[str] = set()
        self.secrets: dict[str, dict[str, str]] = {}
        self.specs: dict[str, Any] = {}
        self.pods: dict[str, list[Container]] = {}
        self._stack, self._directory, self._database = stack, directory, database
        self._image, self._variables = build(directory)

    def follow(self, call: list[str]) -> None:
        match call:
            case ["docker", "build", "-t", _, "."] | ["kubectl", "delete", "job", "shop-setup", "--ignore-not-found"]:
                pass
            case ["docker", "push", image]:
                self.images.add(image)
            case ["kubectl", "create", "secret", "generic", name, *options]:
                self.secrets[name] = dict(re.findall(r"^--from-literal=(\w+)=(.*)", "\n".join(options), re.MULTILINE))
            case ["kubectl", "apply", "-f", file]:
                for manifest in yaml.safe_load_all((self._directory / file).read_text("utf-8")):
                    self._apply(manifest)
            case ["kubectl", "wait", "--for=condition=complete", _, job]:
                self.pods[job][0].succeeds()
            case ["kubectl", "rollout", "status", deployment]:
                self.wait_for_probes(deployment)
            case ["kubectl", "exec", deployment, "--", *command]:
                self.pods[deployment][0].output_of(command)
            case _:
                pytest.fail(f"this test cannot follow {call}")

    def _apply(self, manifest: Any) -> None:
        name, template = f"{manifest['kind'].lower()}/{manifest['metadata']['name']}", manifest["spec"]["template"]
        if manifest["kind"] == "Deployment":
            assert manifest["spec"]["selector"]["matchLabels"] == template["metadata"]["labels"]
            assert self.pods["job/shop-setup"][0].process.returncode == 0, "the Job must be complete first"
        [container] = template["spec"]["containers"]
        [source] = container["envFrom"]
        assert container["image"] in self.images
        variables = self._variables | with_test_urls(self.secrets[source["secretRef"]["name"]], self._database)
        self.specs[name] = template["spec"]
        self.pods[name] = [
            Container(self._stack, self._image, variables).start(container["command"])
            for _ in range(manifest["spec"].get("replicas", 1))
        ]

    def wait_for_probes(self, name: str) -> int:
        """Returns how many probes have passed."""
        [container] = self.specs[name]["containers"]
        ports = {port["name"]: port["containerPort"] for port in container.get("ports", ())}
        probes = [value["httpGet"] for key, value in container.items() if key.endswith("Probe")]
        for pod in self.pods[name]:
            for probe in probes:
                pod.wait_for(ports[probe["port"]], probe["path"])
        return len(probes) * len(self.pods[name])


def test_the_manifests_handle_an_event_and_pass_their_probes(tmp_path: Path, database: Database) -> None:
    write_files([*COMPOSE, *KUBERNETES], tmp_path)
    (tmp_path / "requirements.txt").touch()
    with ExitStack() as stack:
        cluster = Cluster(stack, tmp_path, database)
        for call in commands(KUBERNETES, tmp_path):
            cluster.follow(call)
        assert until(lambda: database.query("table reserved"), said=cluster.pods["deployment/shop-work"][0].log) == [(17,)]
        assert sum(map(cluster.wait_for_probes, cluster.pods)) == 2 * 3 + 2 * 3 + 2 + 2
        for name in ("shop-relay", "shop-work", "shop-metrics"):
            assert [pod.get(9464, "/metrics") for pod in cluster.pods[f"deployment/{name}"]] in ([200], [200, 200])
        token = cluster.secrets["shop"]["BOTHENDS_WEB_TOKENS"].rpartition(":")[2]
        assert_the_token_signs_in(cluster.pods["deployment/shop-web"][0], token)

        grace_s = {name: spec.get("terminationGracePeriodSeconds", 30) for name, spec in cluster.specs.items()}
        stop_during_a_handler(cluster.pods["deployment/shop-work"], grace_s["deployment/shop-work"], database)
        assert grace_s["deployment/shop-relay"] > STOP_S  # the metrics and the dashboard have no work to finish
        for name, pods in cluster.pods.items():
            for pod in pods:
                pod.process.terminate()
                pod.succeeds(grace_s[name])
