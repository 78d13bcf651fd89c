"""Handlers that call a provider, written once and run as plain functions and as coroutines."""

import asyncio
from contextlib import closing
from dataclasses import make_dataclass

from bothends import Retry, command
from bothends.engine.handling.running.async_runner import AsyncHandlerRunner
from bothends.engine.handling.transactions.batch import FetchedBatchProcessor
from bothends.engine.handling.transactions.key_retry import ParkedKeyRetrier
from tests.engine.worker.conftest import LEASE_S, TOPIC, Placed


class Provider:
    """A function for ``ctx.once`` that notes its keys. It raises or returns its ``answers`` in turn, and repeats the last."""

    def __init__(self, *answers):
        self.answers, self.keys = answers, []

    def __call__(self, key):
        self.keys.append(key)
        answer = self.answers[min(len(self.keys), len(self.answers)) - 1]
        if isinstance(answer, BaseException):
            raise answer
        return answer


def _awaitable(function):
    async def call(key):
        return function(key)

    return call


class Shop:
    """A desk whose handler is a generator function. It yields what a coroutine would await, and gets its result back."""

    def __init__(self, desk, is_async):
        self.desk, self.is_async = desk, is_async

    def once(self, ctx, name, call, if_unknown="hold", **options):
        if self.is_async:
            call, if_unknown = _awaitable(call), _awaitable(if_unknown) if callable(if_unknown) else if_unknown
        return ctx.once(name, call, result=str, if_unknown=if_unknown, **options)

    def declare(self, script, *, effects=True, event=Placed, as_command=False, attempts=3, **options):
        def plain(event, ctx):
            steps, answer = script(ctx), None
            while True:
                try:
                    answer = steps.send(answer)
                except StopIteration:
                    return

        async def coroutine(event, ctx):
            steps = script(ctx)
            try:
                awaited = next(steps)
                while True:
                    try:
                        answer = await awaited
                    except Exception as error:
                        awaited = steps.throw(error)
                    else:
                        awaited = steps.send(answer)
            except StopIteration:
                return

        if as_command:
            declare = command("order.placed", version=2, oldest=True, key="order", receiver=self.desk.service.name, topic=TOPIC)
            event = declare(make_dataclass("Charge", [("order", str)]))
        handler = coroutine if self.is_async else plain
        self.desk.declare(handler, effects=effects, event=event, retry=Retry(attempts=attempts), **options)

    def _drive(self, processor):
        async def on_loop():
            runner = AsyncHandlerRunner(self.desk.config)
            try:
                await runner.drive(processor.commands())
            finally:
                await runner.close()

        if self.is_async:
            asyncio.run(on_loop())
        else:
            with closing(self.desk.runner()) as runner:
                runner.drive(processor.commands())

    def deliver(self, *records):
        self._drive(FetchedBatchProcessor(self.desk.config, self.desk.read(*(records or [self.desk.record("1")]))))

    def retry(self, times=1, *, after_s=400.0):
        desk = self.desk
        for _ in range(times):
            desk.forward(after_s)
            for lease in desk.run(desk.store.inbox.lease_due(desk.config.number, "worker", lease_s=LEASE_S, most=100)):
                self._drive(ParkedKeyRetrier(desk.config, lease))

    def ending(self):
        """Returns the reasons of the open dead letters, and the states of the blocked keys."""
        letters = self.desk.rows("reason, state", "dead_letters")
        return [reason for reason, state in letters if state == "open"], [s for (s,) in self.desk.rows("state", "blocked_keys")]

    def operate(self, steps):
        self.desk.connection.begin()
        try:
            result = self.desk.run(steps)
        except Exception:
            self.desk.connection.rollback()
            raise
        self.desk.connection.commit()
        return result
