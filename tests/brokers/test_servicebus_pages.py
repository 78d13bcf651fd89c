"""Follows service-bus.md, and runs the loop of reference/inbox.md, on the stand-in."""

import runpy
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlsplit

import pytest
from azure.core.exceptions import ServiceResponseError
from azure.cosmos.exceptions import CosmosResourceExistsError
from azure.servicebus import ServiceBusMessage

from bothends.brokers.servicebus import ServiceBusBroker
from bothends.brokers.servicebus.namespace import Namespace
from tests.acceptance.recipes import write_files
from tests.docs.pages import ROOT, blocks
from tests.docs.running import Reader
from tests.waiting import until

pytestmark = pytest.mark.slow


def test_the_guide_is_true(servicebus_url: str, tmp_path: Path) -> None:
    prefix = f"doc{uuid.uuid4().hex[:10]}-"
    namespace, topic = Namespace(servicebus_url), f"{prefix}shop.events"
    replace = {"127.0.0.1:25690": urlsplit(servicebus_url).netloc.rpartition("@")[2], "shop.events": topic}
    with closing(ServiceBusBroker(servicebus_url)) as broker, Reader(tmp_path, replace=replace, hide=[prefix]) as reader:
        try:
            service = [block for block in blocks(ROOT / "docs/how-to/queues.md") if block.file]
            setup, *example = blocks(ROOT / "docs/reference/service-bus.md")
            reader.read([*service, setup])
            with namespace.management() as admin:  # the other program's subscription, which the page describes in words
                admin.create_subscription(topic, "mails")
            reader.read(example)
            with namespace.client(10) as client, client.get_subscription_receiver(topic, "mails") as receiver:
                received = [(message.subject, message.session_id, str(message)) for message in islice(receiver, 2)]
            assert ("order.placed", "17", '{"order_id":17,"sku":"brie"}') in received
        finally:
            broker.delete_topic(topic)


def test_the_loop_for_documents_stores_each_message_once(servicebus_url: str, tmp_path: Path) -> None:
    documents: dict[str, Any] = {}

    def create(document: dict[str, Any]) -> None:
        if document["id"] in documents:
            raise CosmosResourceExistsError(409)
        documents[document["id"]] = document
        raise ServiceResponseError("the answer is lost")

    write_files("inbox.md", tmp_path, {})
    run, container = runpy.run_path(str(tmp_path / "documents.py"))["run"], Mock(create_item=create)
    container.read_item = lambda id, partition_key: documents[id]
    namespace, queue, stop = Namespace(servicebus_url), f"orders-{uuid.uuid4().hex}", threading.Event()
    with namespace.management() as admin, namespace.client(10) as client, ThreadPoolExecutor(1) as pool:
        admin.create_queue(queue)
        try:
            with client.get_queue_sender(queue, keep_alive=0) as sender:
                sent = [("a", "1"), ("a", "1"), ("b", "2"), ("a", "3"), ("c", "{")]
                sender.send_messages([ServiceBusMessage(body, message_id=id) for id, body in sent])
            loop = pool.submit(run, container, client, queue, stop)
            until(lambda: loop.done() or not admin.get_queue_runtime_properties(queue).active_message_count)
            stop.set()
            loop.result()
            assert admin.get_queue_runtime_properties(queue).dead_letter_message_count == 2
        finally:
            stop.set()
            admin.delete_queue(queue)
    assert [one["order"] for one in documents.values()] == [1, 2]
