"""``RedisInbox``: only the run that owns a key can complete or release it."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
import redis
import redis.asyncio

from bothends import ConfigError, InProgress, InvalidEvent, PayloadConflict
from bothends.integrations.redis import RedisInbox
from tests.brokers.test_redis import Server
from tests.brokers.test_redis import server as server
from tests.waiting import HANG_S

TIMES = {"lease": timedelta(hours=1), "keep": timedelta(days=1)}
Run = Callable[..., bool]


class Death(BaseException):
    """Ends a run without another command to Redis."""


def die() -> None:
    raise Death


@pytest.fixture
def key(topic_prefix: str) -> str:
    return f'bothends-inbox:{topic_prefix}:["", "m1"]'


@pytest.fixture
def client(redis_url: str, topic_prefix: str) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(redis_url, socket_timeout=HANG_S) as made:
        yield made
        for key in made.keys(f"bothends-inbox:{topic_prefix}*"):
            made.delete(key)


@pytest.fixture(params=["sync", "async"])
def run(request: pytest.FixtureRequest, client: redis.Redis, redis_url: str, topic_prefix: str) -> Run:
    async def awaited(function: Callable[[], object], **options: Any) -> bool:
        async with redis.asyncio.Redis.from_url(redis_url, decode_responses=True, socket_timeout=HANG_S) as own:
            return await RedisInbox(own, topic_prefix, **TIMES).run_async(partial(asyncio.to_thread, function), **options)

    if request.param == "sync":
        return partial(RedisInbox(client, topic_prefix, **TIMES).run, id="m1")
    return partial(lambda function, **options: asyncio.run(awaited(function, **options)), id="m1")


@pytest.mark.slow
def test_fifty_copies_at_once_run_once(run: Run) -> None:
    runs = []

    def copy(number: int) -> bool:
        with suppress(InProgress):
            return run(partial(runs.append, number))
        return False

    with ThreadPoolExecutor(50) as pool:
        assert (sum(pool.map(copy, range(50))), len(runs)) == (1, 1)


def test_a_failure_releases_the_key_and_a_success_keeps_it(run: Run, client: redis.Redis, key: str) -> None:
    with pytest.raises(ZeroDivisionError):
        run(lambda: 1 / 0)
    assert [run(list, body=body) for body in (b'{"a":1}', b'{"a": 1}', None)] == [True, False, False]
    assert 3600 < client.ttl(key) <= 86_400
    with pytest.raises(PayloadConflict):
        run(die, body=b'{"a":2}')
    assert run(list, source="another")


def test_a_dead_run_keeps_copies_out_until_its_lease_ends(run: Run, client: redis.Redis, key: str) -> None:
    for error in (Death, InProgress):
        with pytest.raises(error):
            run(die)
    assert 0 < client.ttl(key) <= 3600
    client.expire(key, 0)
    assert run(list)


@pytest.mark.parametrize("fails", [False, True])
def test_a_late_run_leaves_its_successors_key_alone(run: Run, client: redis.Redis, key: str, fails: bool) -> None:
    def slow() -> None:
        client.expire(key, 0)
        with pytest.raises(Death):
            run(die)
        if fails:
            raise ValueError

    with pytest.raises(ValueError if fails else InProgress):
        run(slow)
    with pytest.raises(InProgress):
        run(list)


def test_a_late_run_without_a_successor_completes(run: Run, client: redis.Redis, key: str) -> None:
    assert [run(lambda: client.expire(key, 0)), run(die)] == [True, False]


def test_commands_that_are_sent_twice_change_nothing(client: Any, topic_prefix: str) -> None:
    send = client.eval
    client.eval = lambda *command: [send(*command), send(*command)][1]
    assert [RedisInbox(client, topic_prefix, **TIMES).run(list, id="m1") for _ in range(2)] == [True, False]


def test_wrong_use_is_never_taken_for_a_copy_or_a_success(client: redis.Redis, topic_prefix: str) -> None:
    for one, function in ((client, asyncio.Event().wait), (redis.asyncio.Redis(), list), (client.pipeline(), list)):
        with pytest.raises(TypeError):
            RedisInbox(one, topic_prefix, **TIMES).run(function, id="m1")
    with pytest.raises(InvalidEvent):
        RedisInbox(client, topic_prefix, **TIMES).run(list, id="")
    for lease in (timedelta(0), 60):
        with pytest.raises(ConfigError):
            RedisInbox(client, topic_prefix, lease=lease, keep=timedelta(1))
    assert RedisInbox(client, topic_prefix, **TIMES).run(list, id="m1")


def test_a_body_is_what_inbox_add_takes(run: Run) -> None:
    bodies = ({"a": "é", "b": 1}, '{"b": 1, "a": "é"}', memoryview('{"a":"é", "b":1}'.encode()))
    assert [run(list, body=body) for body in bodies] == [True, False, False]
    with pytest.raises(PayloadConflict):
        run(die, body="plain text")
    with pytest.raises(InvalidEvent, match=r"body\.a"):
        run(die, body={"a": object()})


async def test_a_plain_function_that_has_run_in_run_async_is_not_repeated(
    client: redis.Redis,
    redis_url: str,
    topic_prefix: str,
) -> None:
    async with redis.asyncio.Redis.from_url(redis_url, socket_timeout=HANG_S) as own:
        assert [await RedisInbox(own, topic_prefix, **TIMES).run_async(list, id="m1") for _ in range(2)] == [True, False]


@pytest.mark.needs("redis")
def test_a_full_server_completes_a_run_and_begins_none(server: Server) -> None:
    inbox = RedisInbox(server.client, "pushes", **TIMES)
    assert inbox.run(lambda: server.client.config_set("maxmemory", 1), id="m1")
    assert not inbox.run(die, id="m1")
    with pytest.raises(redis.ResponseError, match="maxmemory"):
        inbox.run(die, id="m2")
