"""Lints the deployment files of the manual, and checks the URLs of docs/how-to/kafka.md."""

import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer

from bothends.brokers.kafka.client import common_settings, with_token
from tests.docs.pages import ROOT, blocks

BIN = Path(sys.executable).parent
PAGES = ("how-to/docker-compose.md", "how-to/kubernetes.md", "reference/processes.md")
FILES = {block.file: block.text for page in PAGES for block in blocks(ROOT / "docs" / page)}
CHECKS = {
    "Dockerfile": [BIN / "hadolint", "Dockerfile"],
    "bothends@.service": ["systemd-analyze", "verify", "--man=no", "./bothends@relay.service"],
    "setup.yaml": [BIN / "kubernetes-validate", "--strict", "setup.yaml"],
    "shop.yaml": [BIN / "kubernetes-validate", "--strict", "shop.yaml"],
}


@pytest.mark.slow
@pytest.mark.parametrize("file", CHECKS)
def test_a_file_to_deploy_with_is_as_it_should_be(file: str, tmp_path: Path) -> None:
    text = FILES[file].replace("/srv/shop/.venv/bin", str(BIN))  # systemd asks whether the program exists
    (tmp_path / file.replace("@", "@relay")).write_text(text, "utf-8")
    done = subprocess.run(CHECKS[file], cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert done.returncode == 0, done.stdout


def test_every_process_that_is_deployed_is_probed() -> None:
    assert re.findall(r"command: \[bothends, (relay|work)\]", FILES["shop.yaml"]) == ["relay", "work"]
    assert FILES["shop.yaml"].count("livenessProbe") == FILES["shop.yaml"].count("startupProbe") == 4
    assert re.findall(r"(\w+)Probe: .*/readyz", FILES["shop.yaml"]) == ["readiness"] * 2  # an outage restarts nothing


def test_the_kubernetes_example_creates_the_tables_and_the_topics() -> None:
    assert re.findall(r"bothends (schema apply|topics create)", FILES["setup.yaml"]) == ["schema apply", "topics create"]


def test_no_page_installs_bothends_by_its_name_which_no_index_has() -> None:
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.md")]
    by_name = re.compile(r"(?i)(install|needs?) ['\"`]*bothends\[")
    assert [page.name for page in pages if by_name.search(page.read_text("utf-8"))] == []
    assert ".whl" in FILES["Dockerfile"]


URLS = re.findall(r"\| `(kafka://[^`]+)` \|", (ROOT / "docs/how-to/kafka.md").read_text("utf-8"))


@pytest.mark.parametrize("url", URLS)
def test_the_kafka_client_takes_each_url(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files that a URL names are left out, since the client reads them at once. So are its hosts, which it would look up."""
    monkeypatch.setitem(sys.modules, "vault", SimpleNamespace(token=lambda: "dummy"))
    url = re.sub(r"&ssl\.(ca|certificate|key)\.location=[^&]+", "", url)
    settings = with_token(url, common_settings(url, {}))
    assert settings.pop("bootstrap.servers")
    Producer(settings)
