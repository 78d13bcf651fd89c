"""The recipe for Cosmos DB, with Azure's client and an imitation of the server from npm: each message has one document."""

from __future__ import annotations

import multiprocessing
import os
import re
import runpy
import signal
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from azure.cosmos import CosmosClient, PartitionKey

from tests.acceptance.recipes import log_of, started, write_files
from tests.waiting import until

SERVER = "npx --yes --ignore-scripts @vercel/cosmosdb-server@1.0.1 --no-ssl --host 127.0.0.1 -p 0"


def recipe(folder: Path) -> Callable[..., str]:
    """Returns a function that delivers one message to the page's code, and says how the message was settled."""
    write_files("inbox.md", folder, {})
    settle = runpy.run_path(str(folder / "documents.py"))["settle"]

    def deliver(container: Any, id: str, body: bytes = b'{"cents": 1450}') -> str:
        receiver = Mock()
        settle(container, receiver, SimpleNamespace(message_id=id, body=[body]))
        [(verb, _, _)] = receiver.method_calls
        return verb.removesuffix("_message")

    return deliver


def _client(url: str) -> CosmosClient:
    return CosmosClient(url, "a2V5", enable_endpoint_discovery=False)


def _die_at(url: str, folder: Path, id: str, step: str, after: bool) -> None:
    container = _client(url).get_database_client("shop").get_container_client("orders")
    real = getattr(container, step)

    def dying(*arguments: Any, **named: Any) -> None:
        if after:
            real(*arguments, **named)
        os.kill(os.getpid(), signal.SIGKILL)

    setattr(container, step, dying)
    recipe(folder)(container, id)


def _play(url: str, folder: Path) -> dict[str, Any]:
    container = _client(url).create_database("shop").create_container("orders", PartitionKey("/id"))
    deliver, documents = partial(recipe(folder), container), []
    for step in ("create_item", "read_item"):
        for after in (False, True):
            process = multiprocessing.get_context("spawn").Process(target=_die_at, args=(url, folder, "a/1", step, after))
            process.start()
            process.join(240)
            assert process.exitcode == -signal.SIGKILL
            documents.append(len(list(container.read_all_items())))
    together = threading.Barrier(50)

    def copy(_: int) -> str:
        together.wait()
        return deliver("a/2")

    with ThreadPoolExecutor(50) as pool:
        completed = list(pool.map(copy, range(50))).count("complete")
    return {
        "documents_after_each_kill": documents,
        "then": deliver("a/1"),
        "copies_completed": completed,
        "conflict": deliver("a/1", b'{"cents": 1}'),
        "cents": [one["order"]["cents"] for one in container.read_all_items()],
    }


def prove(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    with tempfile.TemporaryDirectory() as scratch, started(SERVER, folder := Path(scratch)):
        address = until(lambda: re.search(r"127\.0\.0\.1:\d+", log_of(folder)), said=lambda: log_of(folder))
        tell("the server is ready")
        found = _play(f"http://{address[0]}", folder)
    return found | {
        "ok": found
        == {
            "documents_after_each_kill": [0, 1, 1, 1],
            "then": "complete",
            "copies_completed": 50,
            "conflict": "dead_letter",
            "cents": [1450, 1450],
        }
    }
