"""Clients are freed, and ask, while the broker comes and goes: in processes of their own, since what goes wrong in librdkafka
aborts the process."""

import subprocess
import sys
import textwrap

import pytest

from bothends.demo.deployment import address_of
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow


def run(script: str, *arguments: str) -> tuple[int, str]:
    command = [sys.executable, "-c", f"HANG_S = {HANG_S}\n{textwrap.dedent(script)}", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
    return done.returncode, done.stdout + done.stderr[-4000:]


def where(kafka_url: str) -> tuple[str, str, str]:
    address = address_of(kafka_url)
    assert address is not None
    return kafka_url, address.host, str(address.port)


@pytest.mark.parametrize("closed", ["closed", "forgotten"])
def test_a_collection_in_a_clients_own_thread_does_not_free_it(kafka_url: str, closed: str) -> None:
    """An answer that comes when the broker is back runs Python there, which may begin a collection of garbage."""
    script = """
        import gc, sys
        from confluent_kafka import KafkaException
        from bothends.brokers.kafka import KafkaBroker
        from bothends.demo.proxies import TcpAddress, ProxyProcessController

        url, host, port, closed = sys.argv[1:]
        proxies = ProxyProcessController({"kafka": TcpAddress(host, int(port))}, kafka=["kafka"])
        at = proxies.addresses["kafka"]
        gc.disable()
        for _ in range(5):
            broker = KafkaBroker(url.replace(f"{host}:{port}", f"{at.host}:{at.port}"))
            broker.ping(HANG_S)
            proxies.silence("kafka", "answers")
            [answer] = broker._ask_topic_ids(["some-topic"]).values()
            answer.add_done_callback(lambda _: gc.collect())
            if closed == "closed":
                broker.close()
            del broker
            proxies.restore("kafka")
            if closed != "closed":  # the end of a client answers nothing
                assert isinstance(answer.exception(HANG_S), KafkaException)
        proxies.close()
        print("alive")
    """
    assert run(script, *where(kafka_url), closed) == (0, "alive\n")


def test_connections_that_end_while_positions_are_asked_for_and_set(kafka_url: str, topic: str) -> None:
    """An admin client does not survive this for long: so positions are no business of one."""
    script = """
        import sys, threading
        from bothends.brokers import kafka
        from bothends.brokers.contract import DatabaseId
        from bothends.brokers.kafka import KafkaBroker
        from bothends.demo.proxies import TcpAddress, ProxyProcessController
        from bothends.errors import ConfigError, PublishError
        from bothends.message import RecordPosition

        url, host, port, topic = sys.argv[1:]
        proxies = ProxyProcessController({"kafka": TcpAddress(host, int(port))}, kafka=["kafka"])
        at = proxies.addresses["kafka"]
        broker = KafkaBroker(url.replace(f"{host}:{port}", f"{at.host}:{at.port}"))
        asked = 0
        kafka.REQUEST_S = 1.0  # a request whose connection has ended may wait for all of it

        def ask(group):
            global asked
            for n in range(5):
                try:
                    broker.claim(group, DatabaseId("a", "here"))
                    broker.set_position(group, RecordPosition(topic, 0, n))
                    broker.lag(group, [topic])
                except (ConfigError, PublishError):
                    continue  # the connection ended
                finally:
                    asked += 1

        threads = [threading.Thread(target=ask, args=(f"{topic}-{n}",)) for n in range(4)]
        for thread in threads:
            thread.start()
        while alive := [thread for thread in threads if thread.is_alive()]:
            proxies.drop("kafka")
            alive[0].join(0.2)
        for thread in threading.enumerate():
            if thread.name == "bothends-kafka-commit":
                thread.join(HANG_S)
        broker.close()
        proxies.close()
        print(asked)
    """
    assert run(script, *where(kafka_url), topic) == (0, "20\n")


def test_a_group_is_deleted_while_the_broker_falls_silent(kafka_url: str, topic_prefix: str) -> None:
    """The request runs out of time, and then its connection ends. The admin client that sent it aborts its process."""
    script = """
        import sys
        from bothends.brokers import kafka
        from bothends.demo.proxies import TcpAddress, ProxyProcessController
        from bothends.errors import PublishError

        url, host, port, group = sys.argv[1:]
        proxies = ProxyProcessController({"kafka": TcpAddress(host, int(port))}, kafka=["kafka"])
        at = proxies.addresses["kafka"]
        broker = kafka.KafkaBroker(url.replace(f"{host}:{port}", f"{at.host}:{at.port}"))
        broker.ping(HANG_S)
        broker._cluster_id = lambda timeout_s: "it has just answered"
        for end in (proxies.drop, proxies.restore):
            proxies.silence("kafka", "answers")
            kafka.REQUEST_S = 0.3
            try:
                broker.forget(group + end.__name__)
            except PublishError as error:
                print(error.blame.name)
            end("kafka")
            proxies.restore("kafka")
            kafka.REQUEST_S = HANG_S
            broker.forget(group)
        broker.close()
        proxies.close()
    """
    assert run(script, *where(kafka_url), topic_prefix) == (0, "BROKER\nBROKER\n")
