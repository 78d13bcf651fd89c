"""Follows ``docs/reference/mqtt.md`` on a server with the settings and the rights that it gives."""

import re
from contextlib import closing
from pathlib import Path

import pytest

from tests.brokers.mosquitto import Mosquitto
from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader
from tests.ports import reserved_port

pytestmark = pytest.mark.slow


@pytest.mark.needs("mqtt")
def test_the_guide_is_true(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    page, folder = ROOT / "docs/reference/mqtt.md", tmp_path_factory.mktemp("mosquitto")
    settings, _, rights = re.findall(r"```text\n(.*?)```", page.read_text(), re.DOTALL)
    (folder / "rights").write_text(f"topic write tills/#\n{rights}")  # the till has no user name
    with reserved_port() as port, closing(Mosquitto(folder, port, settings, f"acl_file {folder}/rights")):
        replace = {"mqtt://localhost:1883": f"mqtt://shop@127.0.0.1:{port}"}
        with Reader(tmp_path, replace=replace) as reader:
            service = [block for block in blocks(ROOT / "docs/how-to/queues.md") if block.file]
            reader.read(service + blocks(page))
