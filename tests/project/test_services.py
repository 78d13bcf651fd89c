"""scripts/services: what its output promises, without starting anything."""

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.ports import reserved_port

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).parents[2] / "scripts" / "services"
ELSEWHERE = {
    "BOTHENDS_TEST_POSTGRESQL_URL": "postgresql://elsewhere/db",
    "BOTHENDS_TEST_POSTGRESQL18_URL": "postgresql://elsewhere/db18?options=-c%20a&b",
    "BOTHENDS_TEST_KAFKA_URL": "kafka://elsewhere:9092",
    "BOTHENDS_TEST_KAFKA_PROXIED_URL": "kafka://elsewhere:9094",
    "BOTHENDS_TEST_AMQP_URL": "amqp://elsewhere",
    "BOTHENDS_TEST_REDIS_URL": "redis://elsewhere",
    "BOTHENDS_TEST_REGISTRY_URL": "http://elsewhere",
    "BOTHENDS_TEST_SQS_URL": "sqs://elsewhere",
    "BOTHENDS_TEST_PUBSUB_URL": "pubsub://elsewhere",
    "BOTHENDS_TEST_SERVICEBUS_URL": "servicebus://elsewhere",
    "BOTHENDS_TEST_MQTT_URL": "mqtt://elsewhere",
    "BOTHENDS_TEST_PROMETHEUS": "/elsewhere/prometheus",
    "BOTHENDS_TEST_PGBOUNCER": "/elsewhere/pgbouncer",
    "BOTHENDS_TEST_CHROMIUM": "/elsewhere/chromium",
}


@pytest.fixture
def services(tmp_path):
    def call(*arguments, **variables):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("BOTHENDS_")}
        environment |= {"BOTHENDS_SERVICES_DIR": str(tmp_path / "state")} | variables
        return subprocess.run([SCRIPT, *arguments], env=environment, capture_output=True, text=True, check=False)

    return call


def test_a_provided_service_is_left_alone_and_its_url_printed(services, tmp_path):
    done = services("up", **ELSEWHERE)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("export ") == len(done.stdout.splitlines()) == len(ELSEWHERE)
    names = ("postgresql", "postgresql18", "kafka", "rabbitmq", "redis", "registry")
    assert not any((tmp_path / "state" / name).exists() for name in names)


def test_a_daemon_that_writes_its_pid_file_late_is_not_taken_for_dead(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(SCRIPT.parent)
    from serving.redis import Redis

    class Late(Redis):
        home = tmp_path
        looks_left = float("inf")

        def install(self):
            pass

        def start(self):
            self.looks_left = 3

        def pid(self):
            self.looks_left -= 1
            return 1 if self.answers() else None

        def answers(self):
            return self.looks_left <= 0

    Late(port=0).up()
    assert (tmp_path / "configuration").exists()


def test_a_start_script_that_turns_into_the_server_is_not_taken_for_dead(monkeypatch):
    monkeypatch.syspath_prepend(SCRIPT.parent)
    from serving.machine import alive

    command_lines = [b"", b"", b"server\0mark"]
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", lambda _: command_lines.pop(0))
        assert alive(os.getpid(), "mark")


def test_another_server_on_our_port_is_provided_if_its_variable_is_set(tmp_path, monkeypatch):
    """So it is with Docker Compose."""
    monkeypatch.syspath_prepend(SCRIPT.parent)
    from serving.redis import Redis

    class NotStarted(Redis):
        home = tmp_path

    with reserved_port() as port:
        service = NotStarted(port=port)
        monkeypatch.setenv(*next(iter(service.urls.items())))
        assert service.provided() == {}
        with socket.create_server(("127.0.0.1", port)):
            assert service.provided() == service.urls


def test_the_shell_reads_back_what_up_printed(services):
    printed = services("up", **ELSEWHERE).stdout
    read = subprocess.run(["bash", "-c", f"{printed}\nenv"], env={}, capture_output=True, text=True, check=True).stdout
    assert set(read.splitlines()) >= {f"{name}={value}" for name, value in ELSEWHERE.items()}


def test_only_the_named_services_are_printed(services):
    done = services("up", "kafka", **ELSEWHERE)
    assert re.findall(r"^export (\w+)=", done.stdout, re.MULTILINE) == [
        "BOTHENDS_TEST_KAFKA_URL",
        "BOTHENDS_TEST_KAFKA_PROXIED_URL",
    ]


def test_the_cluster_is_kafka_with_three_nodes_and_has_one_url(services):
    cluster = {"BOTHENDS_TEST_KAFKA_CLUSTER_URL": "kafka://a:1,b:2,c:3"}
    done = services("up", "kafka", "--kafka-nodes", "3", **ELSEWHERE, **cluster)
    assert (done.returncode, done.stdout) == (0, "export BOTHENDS_TEST_KAFKA_CLUSTER_URL=kafka://a:1,b:2,c:3\n")
    rows = services("status", "kafka", "--kafka-nodes", "3").stdout.splitlines()[1:]
    assert [row.split()[:2] for row in rows] == [[f"kafka-{n}", "stopped"] for n in (1, 2, 3)]


def test_status_is_a_table_of_all_services_and_succeeds(services):
    done = services("status")
    assert done.returncode == 0
    assert [line.split()[:2] for line in done.stdout.splitlines()[1:]] == [
        ["postgresql", "stopped"],
        ["postgresql18", "stopped"],
        ["kafka", "stopped"],
        ["rabbitmq", "stopped"],
        ["redis", "stopped"],
        ["registry", "stopped"],
        ["sqs", "stopped"],
        ["pubsub", "stopped"],
        ["servicebus", "stopped"],
        ["mqtt", "stopped"],
    ]


def test_options_may_stand_between_the_act_and_the_names(services):
    rows = services("status", "--kafka-nodes", "3", "kafka").stdout.splitlines()[1:]
    assert [row.split()[0] for row in rows] == ["kafka-1", "kafka-2", "kafka-3"]


def test_an_unknown_name_is_wrong_use_and_lists_the_known_ones(services):
    done = services("up", "oracle")
    assert (done.returncode, done.stdout) == (2, "")
    assert "postgresql, postgresql18, kafka, rabbitmq, redis" in done.stderr


def test_programs_may_be_named_alone_or_beside_services(services):
    assert services("up", "pgbouncer", **ELSEWHERE).stdout == "export BOTHENDS_TEST_PGBOUNCER=/elsewhere/pgbouncer\n"
    done = services("up", "chromium", "redis", **ELSEWHERE)
    assert done.returncode == 0
    assert re.findall(r"^export (\w+)=", done.stdout, re.MULTILINE) == ["BOTHENDS_TEST_REDIS_URL", "BOTHENDS_TEST_CHROMIUM"]


def test_other_versions_are_not_provided_by_the_urls_of_the_usual_ones(services):
    rows = services("status", "rabbitmq-debian", "valkey", "postgresql14", **ELSEWHERE).stdout.splitlines()[1:]
    assert [row.split()[1] for row in rows] == ["stopped"] * 3


@pytest.fixture
def path(tmp_path, monkeypatch):
    """A folder that is the whole PATH, and has only Python."""
    folder = tmp_path / "bin"
    folder.mkdir()
    (folder / "python3").symlink_to(sys.executable)
    monkeypatch.setenv("PATH", str(folder))
    return folder


def program(file, text=""):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"#!/bin/sh\nPATH=/usr/bin:/bin\n{text}\n")
    file.chmod(0o755)


INSTALLS = """while [ "$1" != -p ]; do shift; done; mkdir -p "$2/conda-meta" "$2/lib/rabbitmq/sbin"
touch "$2/conda-meta/rabbitmq-server-4.2.5-h0.json" "$2/lib/rabbitmq/sbin/rabbitmq-server"
"""


@pytest.fixture
def rabbitmq(tmp_path, monkeypatch, path):
    """Starts no process: ``started`` has the folder of the data for each start. Debian's package is there."""
    monkeypatch.syspath_prepend(SCRIPT.parent)
    from serving.conda import Conda
    from serving.rabbitmq import RabbitMQ

    script = tmp_path / "debian" / "lib" / "rabbitmq_server-3.10.8" / "sbin" / "rabbitmq-server"
    program(script)
    (tmp_path / "debian" / "bin").mkdir()
    (tmp_path / "debian" / "bin" / script.name).symlink_to(script)
    monkeypatch.setattr("serving.rabbitmq.DEBIAN", tmp_path / "debian")
    monkeypatch.setattr("serving.conda.CACHE", tmp_path / "cache")

    class Pretended(RabbitMQ):
        home = tmp_path / "home"
        running = False

        def start(self):
            self.running = True
            self.started.append(Path(self.environment()["RABBITMQ_MNESIA_BASE"]).name)

        def stop(self):
            self.running = False

        def pid(self):
            return 1 if self.running else None

        def answers(self):
            return self.running

    node = Pretended(ports=(0, 0, 0), preferred=Conda("rabbitmq-server=4.2", tmp_path / "four"))
    node.started = []
    return node


@pytest.mark.parametrize(
    ("micromamba", "why"),
    [
        (None, "micromamba is not installed"),
        (f"{INSTALLS}echo the disk is full; exit 1", "the disk is full"),
    ],
    ids=["missing", "failing"],
)
def test_rabbitmq_is_debians_where_version_4_cannot_be_installed(rabbitmq, path, capsys, micromamba, why):
    if micromamba:
        program(path / "micromamba", micromamba)
    rabbitmq.up()
    assert rabbitmq.version() == "RabbitMQ 3.10.8 from Debian"
    assert why in capsys.readouterr().err


def test_rabbitmq_4_replaces_debians_once_and_has_data_of_its_own(rabbitmq, path):
    rabbitmq.up()
    program(path / "micromamba", INSTALLS)
    rabbitmq.up()
    program(path / "micromamba", "exit 1")
    rabbitmq.up()
    assert rabbitmq.version() == "RabbitMQ 4.2.5 from conda-forge"
    assert rabbitmq.started == ["data-3.10.8", "data-4.2.5"]


@pytest.mark.parametrize(("ci", "status"), [("", 0), ("true", 1)])
def test_a_version_that_cannot_be_installed_is_one_line_and_fails_only_in_ci(tmp_path, path, ci, status):
    environment = {"PATH": str(path), "XDG_CACHE_HOME": str(tmp_path), "BOTHENDS_SERVICES_DIR": str(tmp_path), "CI": ci}
    done = subprocess.run([SCRIPT.with_name("versions"), "valkey"], env=environment, capture_output=True, text=True)
    assert done.returncode == status
    assert done.stderr.splitlines() == [
        "versions: valkey: NOT TESTED: valkey-server=9 comes from conda-forge, and micromamba is not installed",
        *["versions: FAILED: valkey"] * status,
    ]


def test_a_taken_port_is_said_on_stderr_and_nothing_is_printed(services, request, kafka_url):
    """Our own Kafka holds the port; a second state folder must not take it for its own."""
    done = services("up", "kafka")
    assert (done.returncode, done.stdout) == (1, "")
    assert "is taken by something else" in done.stderr
