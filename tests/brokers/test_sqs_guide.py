"""Follows ``docs/how-to/queues.md``, and then ``docs/reference/sqs.md``, on the emulator."""

import uuid
from contextlib import closing
from pathlib import Path

import pytest

from bothends.base.config.urls import parts_of
from bothends.brokers import open_broker
from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader

pytestmark = pytest.mark.slow


def test_the_guide_is_true(sqs_url: str, tmp_path: Path) -> None:
    prefix = f"doc{uuid.uuid4().hex[:10]}-"
    replace = {
        "127.0.0.1:29600": parts_of(sqs_url)[1],
        "shop.events": f"{prefix}shop.events",
        "shop_events": f"{prefix}shop_events",
    }
    environment = {"BOTHENDS_GROUP_PREFIX": prefix, "AWS_EC2_METADATA_DISABLED": "true"}
    with closing(open_broker(sqs_url)) as broker, Reader(tmp_path, replace=replace, environment=environment) as reader:
        try:
            reader.read(blocks(ROOT / "docs/how-to/queues.md") + blocks(ROOT / "docs/reference/sqs.md"))
        finally:
            broker.forget(f"{prefix}shop.stock")
            broker.delete_topic(f"{prefix}shop.events")
