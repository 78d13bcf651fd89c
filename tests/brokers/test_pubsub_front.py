"""A server in front of the emulator, which records requests and answers as Google would where the emulator does not."""

import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from urllib.parse import urlsplit

import grpc
from google import pubsub_v1 as sdk
from google.pubsub_v1.services.publisher.transports import PublisherGrpcTransport
from google.pubsub_v1.services.subscriber.transports import SubscriberGrpcTransport

from bothends.brokers import open_broker
from bothends.brokers.contract import DatabaseId
from tests.waiting import HANG_S

_LARGE = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
_REQUESTS = {"CreateTopic": sdk.Topic, "CreateSubscription": sdk.Subscription}


class Plain:
    """The SDK's own clients."""

    def __init__(self, url):
        self.channel = grpc.insecure_channel(urlsplit(url).netloc, _LARGE)
        self.project = f"projects{urlsplit(url).path}"
        self.publisher = sdk.PublisherClient(transport=PublisherGrpcTransport(channel=self.channel))
        self.subscriber = sdk.SubscriberClient(transport=SubscriberGrpcTransport(channel=self.channel))

    def publish(self, topic, *messages):
        return self.publisher.publish(topic=f"{self.project}/topics/{topic}", messages=messages).message_ids

    @contextmanager
    def subscription(self, topic, name, **settings):
        path = f"{self.project}/subscriptions/{name}"
        self.subscriber.create_subscription({"name": path, "topic": f"{self.project}/topics/{topic}", **settings})
        try:
            yield path
        finally:
            self.subscriber.delete_subscription(subscription=path)

    def close(self):
        self.channel.close()


class Front(grpc.GenericRpcHandler):
    """``before[METHOD]`` is called with request and context. It may abort the call, or return an answer in the server's place.
    ``changes`` has fields that each subscription seems to have. Bytes are a field as it is on the wire, which the SDK
    need not know."""

    def __init__(self, url):
        self.requests, self.before, self.changes = defaultdict(list), {}, {}
        self._labels = {}
        self._behind = grpc.insecure_channel(urlsplit(url).netloc, _LARGE)
        self._threads = ThreadPoolExecutor(32)
        self._server = grpc.server(self._threads, [self], options=_LARGE)
        self.url = url.replace(urlsplit(url).netloc, f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}")
        self._server.start()

    def service(self, details):
        return grpc.unary_unary_rpc_method_handler(partial(self._answer, details.method))

    def _answer(self, path, data, context):
        method = path.rpartition("/")[2]
        request = (_REQUESTS.get(method) or getattr(sdk, f"{method}Request")).deserialize(data)
        self.requests[method].append(request)
        if method in self.before and (answer := self.before[method](request, context)) is not None:
            return type(answer).serialize(answer)
        if method == "UpdateSubscription" and list(request.update_mask.paths) == ["labels"]:
            self._labels[request.subscription.name] = dict(request.subscription.labels)
            return sdk.Subscription.serialize(request.subscription)
        if method == "Publish" and len({message.ordering_key for message in request.messages}) > 1:
            context.abort(grpc.StatusCode.FAILED_PRECONDITION, "all messages of a request must have the same ordering key")
        try:
            data = self._behind.unary_unary(path)(data, timeout=min(HANG_S, context.time_remaining()))
        except grpc.RpcError as error:
            context.abort(error.code(), error.details())
        if method != "GetSubscription":
            return data
        found = sdk.Subscription.deserialize(data)
        for name, value in ({"labels": self._labels.get(found.name, dict(found.labels))} | self.changes).items():
            if not isinstance(value, bytes):
                setattr(found, name, value)
        return sdk.Subscription.serialize(found) + b"".join(one for one in self.changes.values() if isinstance(one, bytes))

    def close(self):
        self._server.stop(0).wait(HANG_S)
        self._behind.close()
        self._threads.shutdown()


def refuse(code, text="refused"):
    return lambda _, context: context.abort(code, text)


def hang(_, context):
    ended = threading.Event()
    if context.add_callback(ended.set):
        ended.wait(HANG_S)
    context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "too late")


def test_the_emulator_takes_a_claim_that_it_cannot_record(pubsub_url, topic_prefix):
    """Without this front, as in the demo."""
    name = f"{topic_prefix}events"
    with closing(open_broker(pubsub_url)) as broker:
        broker.create_topic(name, 1)
        broker.queues.create(name, name)
        broker.claim(name, database := DatabaseId("1", "sqlite:///shop.db"), adopt=True)
        assert broker.queues.state(name, name).owner in (None, database)  # pstest records it
        broker.forget(name)
        broker.delete_topic(name)
