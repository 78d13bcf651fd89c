"""With ``create_topics``, a process that starts during an outage waits, as it does without."""

import os
import signal
import socket
import subprocess
import sys
import threading

import pytest

from bothends.errors import Blame, ConfigError, PublishError
from bothends.runtime.topic_maker import TopicMaker
from bothends.stores import open_store
from bothends.stores.schema import apply
from tests.waiting import HANG_S, until

APP = """
from dataclasses import dataclass
from bothends import Context, Service, event

@event("order.placed", key="order_id", topic="shop.events")
@dataclass(frozen=True)
class OrderPlaced:
    order_id: str

service = Service("shop")

@service.consumer("stock", owner="shop").handle(OrderPlaced)
def reserve(placed: OrderPlaced, ctx: Context) -> None: ...
"""


@pytest.mark.parametrize("broker", ["postgresql://shop@127.0.0.1:{}/shop", "redis://127.0.0.1:{}"])
def test_the_process_reports_the_outage_and_stops_when_told(tmp_path, broker):
    (tmp_path / "shop.py").write_text(APP)
    database, log = f"sqlite:///{tmp_path / 'shop.db'}", tmp_path / "log"
    apply(open_store(database))
    with socket.socket() as refusing, log.open("w") as output:
        refusing.bind(("127.0.0.1", 0))
        url = broker.format(refusing.getsockname()[1])
        variables = {"BOTHENDS_BROKER_URL": url, "BOTHENDS_DATABASE_URL": url if url.startswith("postgresql") else database,
                     "BOTHENDS_CREATE_TOPICS": "true", "BOTHENDS_RUNTIME_DIR": str(tmp_path / "run")}
        with subprocess.Popen([sys.executable, "-m", "bothends", "work", "--app", "shop"], cwd=tmp_path,
                              env=os.environ | variables, stdout=output, stderr=output) as process:
            try:
                until(lambda: process.poll() is not None or any(
                    word in log.read_text() for word in ("outage_began", '"broke"')), said=log.read_text)
            finally:
                process.send_signal(signal.SIGTERM)
            status = process.wait(HANG_S)
    said = log.read_text()
    assert (status, "outage_began" in said, '"broke"' in said) == (0, True, False), said


def test_work_begins_when_the_broker_is_back():
    stop, ready, happened = threading.Event(), threading.Event(), []

    def create(broker):
        happened.append("try")
        if len(happened) == 1:
            raise PublishError("away", blame=Blame.BROKER, reason="unreachable")

    maker = TopicMaker([("memory://back", create)])
    thread = threading.Thread(target=maker.run, args=(stop, ready), daemon=True)
    thread.start()
    maker.before(lambda *_: happened.append("work"))(stop, threading.Event())
    stop.set()
    thread.join(HANG_S)
    assert (happened, ready.is_set()) == (["try", "try", "work"], True)


def test_a_wrong_configuration_is_not_waited_out():
    def create(broker):
        raise ConfigError("too many partitions")

    with pytest.raises(ConfigError, match="too many"):
        TopicMaker([("memory://wrong", create)]).run(threading.Event(), threading.Event())


def test_a_silent_broker_does_not_delay_the_stop():
    stop, ready, answers = threading.Event(), threading.Event(), threading.Event()
    TopicMaker([("memory://silent", lambda _: (stop.set(), answers.wait()))]).run(stop, ready)
    assert not ready.is_set()
    answers.set()
