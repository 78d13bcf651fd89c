"""Every command, on a Redis that grants exactly the rights of the guide."""

from pathlib import Path

import pytest

from tests.brokers.test_redis import Server, server  # noqa: F401
from tests.brokers.test_redis_shared import documented_user
from tests.cli.conftest import Cli
from tests.cli.every_command import run_every_command
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


@pytest.mark.needs("redis")
@pytest.mark.parametrize("keep", [False, True])
def test_the_commands_need_only_the_documented_rights(
    server: Server,  # noqa: F811
    bothends: Cli,
    project: Path,
    monkeypatch: pytest.MonkeyPatch,
    keep: bool,
) -> None:
    monkeypatch.setattr("bothends.brokers.redis.client.ANSWER_S", HANG_S)
    manifests = [f"~shop.{topic}.bothends-manifests:*" for topic in ("events", "commands") if keep]
    with documented_user(
        server, project, "~shop.commands:*", "~shop.replies:*", "~shop.shipping.replies:*", *manifests
    ) as broker:
        url = broker.url
    run_every_command(bothends, "sqlite:///shop.db", url, admin_broker_url=server.url + "/2", for_admin=("demo",), keep=keep)
    assert {entry["object"] for entry in server.client.acl_log()} <= {"config|get", "client|setinfo"}
    server.client.execute_command("ACL", "SETUSER", "shop", "-type")
    monkeypatch.setenv("BOTHENDS_BROKER_URL", url)
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", "sqlite:///shop.db")
    bothends("topics", "create", status=1)
    assert "denied" in bothends.err
    assert "+type" in bothends.err
