"""Gives sample messages to a subscriber of FastStream, with its validation, dependencies and publishers, but no middleware.

FastStream has no public way to do that without running other subscribers too, so this uses internals of 0.6 and 0.7.
"""

from __future__ import annotations

import inspect
import json
import logging
from collections.abc import Callable
from contextlib import ExitStack
from importlib.metadata import version
from typing import Any

from bothends.base.codecs.json import encode
from bothends.errors import ConfigError
from bothends.explorer.functions.plain_caller import FunctionCaller
from bothends.explorer.functions.samples import SampleCallArguments


class FastStreamSubscriberCaller(FunctionCaller):
    """Delivers sample messages to a FastStream subscriber, as its broker would."""

    def __init__(self, handler: Any, samples: list[object]) -> None:
        super().__init__(handler, samples)
        try:
            self._subscriber = handler._subscribers[0]
            self._subscriber._build_fastdepends_model()
            self._context = self._subscriber._outer_config.fd_config.context
            self._written = handler._original_call
            policy = self._subscriber.ack_policy.name
        except (AttributeError, IndexError) as error:
            raise ConfigError(
                "this is no subscriber of FastStream 0.6 or 0.7; name a function under @broker.subscriber, or one that it calls"
            ) from error
        class_names = {cls.__name__ for cls in type(self._subscriber).__mro__}
        is_fleeting = not class_names.isdisjoint({"ChannelSubscriber", "_ListHandlerMixin", "ListSubscriber", "CoreSubscriber"})
        self.acknowledges_first = policy == "ACK_FIRST" or is_fleeting
        self.late_remedy = (
            "read from a stream with a consumer group, since a channel or a list never delivers again"
            if is_fleeting
            else "give the subscriber `ack_policy=AckPolicy.NACK_ON_ERROR`"
        ) + "; then check again that it can run twice"
        if policy == "MANUAL" and not is_fleeting and version("faststream").startswith("0.6."):
            self.notes.append(
                "FastStream 0.6 shows ACK_FIRST as MANUAL; the check assumes that this subscriber acknowledges late"
            )
        if policy in ("REJECT_ON_ERROR", "ACK"):
            self.notes.append(f"after an error the check delivers again; with ack_policy {policy}, FastStream does not")

    @property
    def written(self) -> Any:
        return inspect.unwrap(self._written)

    @property
    def is_async(self) -> bool:
        return True

    async def send(self, sample: SampleCallArguments, acknowledge: Callable[[], None]) -> None:
        from faststream import exceptions
        from faststream.message import StreamMessage
        from faststream.response import ensure_response

        body = sample.positional[0] if sample.positional else dict(sample.named)
        payload = body.model_dump(mode="json") if hasattr(body, "model_dump") else json.loads(encode(body))
        settled: list[str] = []

        class Message(StreamMessage[None]):
            async def decode(self) -> Any:
                return payload

            async def ack(self, *_: Any, **__: Any) -> None:
                acknowledge()

            async def nack(self, *_: Any, requeue: bool = True, **__: Any) -> None:
                if requeue:
                    settled.append("nack")

            async def reject(self, requeue: bool = False, **__: Any) -> None:
                await self.nack(requeue=requeue)

        message = Message(None, json.dumps(payload).encode(), content_type="application/json", correlation_id=sample.id)
        known = {"logger": logging.Logger("faststream"), **self._subscriber._outer_config.extra_context, "message": message}
        with ExitStack() as stack:
            for name, value in known.items():
                stack.enter_context(self._context.scope(name, value))
            try:
                result = await self.function.call_wrapped(message)
            except (exceptions.AckMessage, exceptions.SkipMessage):
                return
            except (exceptions.NackMessage, exceptions.RejectMessage) as answer:
                if answer.extra_options.get("requeue", isinstance(answer, exceptions.NackMessage)):
                    raise
                return
            if settled:
                raise exceptions.NackMessage
            for publisher in self.function._publishers:
                await publisher._publish(ensure_response(result).as_publish_command(), _extra_middlewares=())
