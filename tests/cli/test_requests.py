"""``requests``, and what ``health`` and ``work`` say of commands."""

from contextlib import closing
from pathlib import Path

import pytest

from bothends.base.codecs.requests import EncodedReply
from bothends.stores import open_store
from bothends.stores.requests.request_rows import add_request, record_reply
from bothends.stores.steps import run
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

SHOP = """
from bothends import Service, command

@command("stock.reserve", receiver={receiver!r})
class Reserve(bytes): ...

shop = Service("shop", replies="shop.replies")
for name in {consumers!r}:
    shop.consumer(name).handle(Reserve)(lambda request: None)
"""


def deploy(bothends: Cli, receiver: str | None, consumers: str) -> None:
    (bothends.folder / "shop.py").write_text(SHOP.format(receiver=receiver, consumers=consumers))
    bothends("schema", "apply")
    assert {"shop.replies", "stock.reserve"} <= set(bothends.json("topics", "create")["created"])


@pytest.mark.parametrize(("receiver", "consumers", "found"), [(None, "", 1), ("shop", "", 1), ("far", "", 0), (None, "a", 0)])
def test_a_command_without_a_receiver_is_a_finding(bothends: Cli, receiver: str | None, consumers: str, found: int) -> None:
    deploy(bothends, receiver, consumers)
    assert bothends("health", status=found).count("command stock.reserve: no consumer receives it") == found


def test_a_second_receiver_is_refused_at_start(bothends: Cli, process_logging: None) -> None:
    deploy(bothends, None, "ab")
    bothends("work", status=2)
    assert "shop.a and shop.b both handle the command" in bothends.err


def test_requests_are_shown_with_late_and_duplicate_replies(bothends: Cli, project: Path) -> None:
    deploy(bothends, "far", "")
    store = open_store(f"sqlite:///{project}/shop.db")
    with closing(store.connect()) as connection:
        for id, timeout_s in (("late", -100), ("lost", -200), ("open", 3_600)):
            run(add_request(store.admin, "shop", id, type="stock.reserve", hash=b"", timeout_s=timeout_s), connection)
        for _ in range(2):
            run(record_reply(store.admin, "shop", "late", EncodedReply("stock.reserved", 1, b'{"left":3}')), connection)
    assert [(row["state"], row["late"], row["duplicates"]) for row in bothends.json("requests", "list")] == [
        ("waiting", False, 0),
        ("answered", True, 1),
        ("unanswered", False, 0),
    ]
    assert "unanswered" in bothends("requests", "list")
    assert '{"left":3}' in bothends("requests", "show", "late")
    bothends("requests", "show", "other", status=2)
    assert "1 request of shop got no reply" in bothends("health", status=1)
