from contextlib import closing
from urllib.parse import urlsplit

import pytest

from bothends.demo.proxies import ProxyProcessController, TcpAddress
from tests.celery.project import CeleryProject

BROKERS = [pytest.param("redis_url", id="redis", marks=pytest.mark.needs("redis"))]
BROKERS += [pytest.param("amqp_url", id="rabbitmq", marks=pytest.mark.needs("amqp"))]


@pytest.fixture(params=BROKERS)
def project(request, tmp_path, pg_database):
    """A project on PostgreSQL with each of Celery's brokers, without tables."""
    with closing(CeleryProject(tmp_path, pg_database, request.getfixturevalue(request.param))) as made:
        yield made


@pytest.fixture
def on_redis(tmp_path, pg_database, redis_url):
    with closing(CeleryProject(tmp_path, pg_database, redis_url)) as made:
        yield made


@pytest.fixture
def on_rabbitmq(tmp_path, pg_database, amqp_url):
    with closing(CeleryProject(tmp_path, pg_database, amqp_url)) as made:
        yield made


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("postgresql"))])
def on_each_database(request, tmp_path, redis_url):
    url = request.getfixturevalue("pg_database") if request.param == "postgresql" else None
    with closing(CeleryProject(tmp_path, url, redis_url)) as made:
        yield made


@pytest.fixture
def proxy_before():
    """Returns a function that puts a proxy called ``server`` before a URL, and returns its controller and the new URL."""
    controllers = []

    def start(url):
        parts = urlsplit(url)
        controllers.append(controller := ProxyProcessController({"server": TcpAddress(parts.hostname, parts.port)}))
        user, at, _ = parts.netloc.rpartition("@")
        return controller, parts._replace(netloc=f"{user}{at}127.0.0.1:{controller.addresses['server'].port}").geturl()

    yield start
    for controller in controllers:
        controller.close()
