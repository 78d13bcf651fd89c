"""Follows the guide in a project of its own."""

import uuid
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from bothends.brokers import open_broker
from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader

pytestmark = pytest.mark.slow


def test_the_guide_is_true(pubsub_url: str, tmp_path: Path) -> None:
    address, project = urlsplit(pubsub_url).netloc, f"guide-{uuid.uuid4().hex[:12]}"
    with Reader(
        tmp_path, replace={"localhost:8085": address, "my-project": project}, environment={"NO_GCE_CHECK": "True"}
    ) as reader:
        service = [block for block in blocks(ROOT / "docs/how-to/queues.md") if block.file]
        reader.read(service + blocks(ROOT / "docs/reference/pubsub.md"))
    with closing(open_broker(f"pubsub://{address}/{project}?emulator=true")) as broker:
        assert broker.queues.state("shop.stock", "shop.events").name == "shop.stock~shop.events"
        broker.forget("shop.stock")
        broker.delete_topic("shop.events")
