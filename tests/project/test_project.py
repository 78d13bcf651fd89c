"""Files that have to agree with each other."""

import ast
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

ROOT = Path(__file__).parents[2]


def normalized(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def test_the_lock_pins_everything_that_the_project_asks_for_and_names_no_server():
    lines = (ROOT / "requirements.lock").read_text().splitlines()
    pins = [line for line in lines if not line.startswith("#")]
    assert all(re.fullmatch(r"[\w.-]+==[\w.!+-]+", line) for line in pins)
    file = tomllib.loads((ROOT / "pyproject.toml").read_text())
    lists = [
        file["project"]["dependencies"],
        *file["project"]["optional-dependencies"].values(),
        *file["dependency-groups"].values(),
    ]
    asked = [line for lines in lists for line in lines if isinstance(line, str)]
    names = {normalized(re.match(r"[\w.-]+", line)[0]) for line in asked} - {"bothends"}
    assert names <= {normalized(line.split("==")[0]) for line in pins}


def test_the_extra_all_is_all_other_extras():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    (line,) = extras["all"]
    assert set(re.fullmatch(r"bothends\[(.+)\]", line)[1].split(",")) == extras.keys() - {"all"}


def test_every_dependency_of_the_product_has_a_lowest_version_that_is_tested():
    pins = subprocess.check_output([sys.executable, ROOT / "scripts/versions", "--lowest-pins"], text=True).split()
    assert all(re.fullmatch(r"[\w-]+==[\d.]+", pin) for pin in pins)
    assert {"msgspec", "psycopg", "uvicorn"} <= {pin.partition("==")[0] for pin in pins}


def test_packages_whose_private_names_are_used_have_an_upper_bound_that_the_lock_keeps():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    asked = {one.name: one.specifier for lines in extras.values() for one in map(Requirement, lines)}
    lines = (ROOT / "requirements.lock").read_text().lower().splitlines()
    locked = dict(line.split("==") for line in lines if not line.startswith("#"))
    for name in ("aiosqlite", "azure-servicebus", "paho-mqtt", "pika", "psycopg", "sqlalchemy"):
        major, minor, *_ = Version(locked[name]).release
        assert (locked[name] in asked[name], f"{major}.{minor + 1}" in asked[name]) == (True, False), name
    for name in ("confluent-kafka", "django", "starlette"):
        assert (locked[name] in asked[name], "9999" in asked[name]) == (True, False), name


def test_kafka_in_docker_is_set_up_like_kafka_from_maven():
    """Only who may connect from where differs."""
    properties = dict(
        line.split("=", 1)
        for line in (ROOT / "scripts/kafka/server.properties").read_text().splitlines()
        if line and not line.startswith("#")
    )
    compose = {
        name.lower().replace("_", "."): value.strip('"')
        for name, value in re.findall(r"^ +KAFKA_(\w+): (.+)$", (ROOT / "compose.yaml").read_text(), re.MULTILINE)
    }
    addresses = {name for name in properties if "listener" in name or name == "controller.quorum.voters"}
    assert {name: compose.get(name) for name in properties.keys() - addresses} == {
        name: value for name, value in properties.items() if name not in addresses
    }
    assert addresses <= compose.keys()
    version = re.search(
        r"<artifactId>kafka_2.13</artifactId>\s*<version>(.+)</version>", (ROOT / "scripts/kafka/pom.xml").read_text()
    )[1]
    assert f"image: apache/kafka:{version}\n" in (ROOT / "compose.yaml").read_text()


def test_postgresql_in_docker_is_set_up_like_the_one_of_scripts_services():
    script, compose = (ROOT / "scripts/serving/postgresql.py").read_text(), (ROOT / "compose.yaml").read_text()
    for name, value in re.findall(r"- -c(\w+)=(\w+)$", compose, re.MULTILINE):
        assert re.search(rf'"{name}": "?{value}"?,', script), name


@pytest.mark.slow
def test_a_module_defines_everything_before_it_runs_as_a_program():
    for path in (path for folder in ("src", "bench", "examples") for path in (ROOT / folder).rglob("*.py")):
        conditions = [ast.unparse(node.test) for node in ast.parse(path.read_text()).body[:-1] if isinstance(node, ast.If)]
        assert "__name__ == '__main__'" not in conditions, path
