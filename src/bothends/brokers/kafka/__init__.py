"""Connects to Apache Kafka, through confluent-kafka."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource  # type: ignore[attr-defined]
from confluent_kafka.cimpl import NewTopic

from bothends.base.config.urls import mask
from bothends.brokers.contract import DatabaseId, Features, Lag, Partition, StartAt, TopicState
from bothends.brokers.kafka import event_hubs
from bothends.brokers.kafka.client import (
    CONSUMER,
    LOG,
    NO_COORDINATOR,
    NO_LEADER,
    as_publish_errors,
    common_settings,
    error_of,
    free,
    logged_in,
    open_owners,
    publish_error,
    refusals_of,
    refuse_settings,
    retry_on,
    token_of,
    with_token,
)
from bothends.brokers.kafka.group_deletion import delete_group
from bothends.brokers.kafka.positions import (
    READER,
    ConsumerLagReader,
    TopicRecreationDetector,
    committed,
    decode,
    encode,
    first_offsets,
    ids_of,
)
from bothends.brokers.kafka.publisher import KafkaPublisher, LearnedKafkaBatchLimit
from bothends.brokers.kafka.records import record_of
from bothends.brokers.kafka.risks import topic_risks, window_of
from bothends.brokers.kafka.subscription import KafkaSubscription
from bothends.brokers.log.log import check_claim
from bothends.core.retention import TopicRetention
from bothends.core.risks import ConfigurationRisk
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, ConfigError, PositionLost, PublishError
from bothends.message import Record, RecordPosition
from bothends.stores import Store

REQUEST_S = 10.0
_GROUP_EMPTY_S, _SESSION_S = 12.0, 6.0
"""Seconds to wait for a group to become empty after its last member has left, and the session timeout that this assumes."""
_LOOK_AGAIN_S = 0.25
_FREE_S = 1.0
_NOT_EMPTY = frozenset(
    {KafkaError.UNKNOWN_MEMBER_ID, KafkaError.NON_EMPTY_GROUP, KafkaError.REBALANCE_IN_PROGRESS, KafkaError.FENCED_INSTANCE_ID}
)
_ADMIN: dict[str, Any] = {"topic.metadata.refresh.interval.ms": 1_000, "allow.auto.create.topics": False}
"""Settings of the admin client, which sends most requests to one node. If that node dies, the client waits for it until the
next metadata refresh, by default for five minutes, and workers would wait that long for the ids of their topics."""
_OWN_CLOCK = {"message.timestamp.type": "LogAppendTime"}
"""Makes a topic use the broker's clock. By default, records expire by the time that their producer gave them."""
_SETTING_REFUSED = frozenset({KafkaError.INVALID_CONFIG, KafkaError.POLICY_VIOLATION, KafkaError.INVALID_REQUEST})


class KafkaBroker:
    """The Kafka broker, for ``kafka://[user:password@]host:port[,host:port][/?setting=value]``. Implements ``contract.Broker``.
    Any thread may use it.

    The URL's settings and ``options`` are passed to librdkafka under their own names, except ``password_from`` (see ``login``)
    and ``event_hubs``. Raises ConfigError if a setting contradicts a promise of ``contract.Publisher`` or
    ``contract.Subscription``. The broker must be closed, or Python never frees it.
    """

    features = Features()

    def __init__(self, url: str, **options: Any) -> None:
        self.url, self._url = url, mask(url)
        settings = with_token(url, common_settings(url, options))
        self._is_hub = event_hubs.is_event_hubs(url, settings["bootstrap.servers"], settings.pop("event_hubs", None))
        self._settings = event_hubs.DEFAULTS | settings if self._is_hub else settings
        self._batch_size = LearnedKafkaBatchLimit(self._settings.get("batch.size"))
        self._open: AdminClient | None = None
        self._opening = threading.Lock()
        self._reader: Consumer | None = None
        self._reading = threading.Lock()
        self._refusal: KafkaError | None = None
        """Why the broker has refused a login since its latest answer."""
        # Lag is read with read_uncommitted. Otherwise a partition would seem to end at its first open transaction, and the
        # records after that would not count as lag.
        self._lags = ConsumerLagReader(partial(self._connect, **{"isolation.level": "read_uncommitted"}))

    def __repr__(self) -> str:
        return f"KafkaBroker({self._url!r})"

    @property
    def _client(self) -> AdminClient:
        with self._opening:
            if self._open is None:
                try:
                    settings: dict[str, Any] = logged_in(self._settings) | _ADMIN | {"error_cb": self._on_error}
                    self._open = AdminClient(settings)
                except KafkaException as error:
                    raise refuse_settings(self.url, error) from None
                open_owners.add(self)
            return self._open

    def _on_error(self, error: KafkaError) -> None:
        LOG.debug("kafka_error", server=self._url, error=error.str())
        if error.code() == KafkaError._AUTHENTICATION:
            self._refusal = error

    def _metadata(self, topic: str | None, timeout_s: float) -> Any:
        """Returns the cluster's metadata for one topic, or for all if ``topic`` is None. A refused login looks like a timeout
        until the client's callbacks have run, so they are run before an error is raised."""
        try:
            metadata = self._client.list_topics(topic, timeout=timeout_s)
        except KafkaException as error:
            self._client.poll(0)
            token = token_of(self._settings)
            raise (token and token.failure()) or publish_error(self._refusal or error, self._url) from error
        if self._refusal is not None:
            self._client.poll(0)
            self._refusal = None
        return metadata

    def grouped(self, store: Store) -> KafkaBroker:
        return self  # Kafka keeps consumer groups itself

    def publisher(self, name: str) -> KafkaPublisher:
        return KafkaPublisher(self.url, logged_in(self._settings), name, self._batch_size, throttles=self._is_hub)

    def subscribe(self, group: str, topics: Sequence[str], **options: Any) -> KafkaSubscription:
        if self._is_hub:
            event_hubs.check_group(group)
            database = options.get("database")
            options["database"] = database and event_hubs.truncate_database_name(database)
            options["commit_every_s"] = event_hubs.COMMIT_EVERY_S
        topics_now = TopicRecreationDetector(self._ask_topic_ids)
        return KafkaSubscription(self.url, logged_in(self._settings), group, topics, topics_now=topics_now, **options)

    def subscribe_by_topic(self, group: str, topics: Sequence[str], usual: str, **options: Any) -> PerTopicKafkaSubscription:
        return PerTopicKafkaSubscription(lambda member_topics: self.subscribe(group, member_topics, **options), topics, usual)

    def ping(self, timeout_s: float) -> None:
        self._cluster_id(timeout_s)

    def cluster_id(self) -> str:
        return self._cluster_id(REQUEST_S)

    def abandoned(self) -> dict[str, int]:
        return {}  # Kafka removes old records whether a group has read them or not

    def _cluster_id(self, timeout_s: float) -> str:
        cluster_id: str | None = self._metadata(None, timeout_s).cluster_id
        if not cluster_id:
            raise PublishError(f"{self._url}: the broker did not report a cluster id", blame=Blame.BROKER, reason="no_cluster")
        return str(cluster_id)

    # Topics

    def topic(self, name: str, timeout_s: float | None = None) -> TopicState:
        metadata = self._metadata(name, timeout_s or REQUEST_S).topics[name]
        if metadata.error is not None:
            if metadata.error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED:
                return TopicState("denied", detail=str(publish_error(metadata.error, f"topic {name!r}")))
            if metadata.error.code() == KafkaError.LEADER_NOT_AVAILABLE:
                return TopicState("no_leader", detail=metadata.error.str())
            return TopicState("missing", detail=metadata.error.str())
        leaderless = sorted(number for number, partition in metadata.partitions.items() if partition.leader < 0)
        if leaderless:
            return TopicState("no_leader", len(metadata.partitions), f"partitions without a leader: {leaderless[:20]}")
        return TopicState("ok", len(metadata.partitions))

    def topic_ids(self, names: Sequence[str]) -> dict[str, str]:
        with as_publish_errors(self._url):
            return ids_of(self._ask_topic_ids(names))

    def _ask_topic_ids(self, names: Sequence[str]) -> Mapping[str, Future[Any]]:
        """Requests the topics' descriptions without waiting, and returns a future for each topic."""
        if not names:
            return {}
        futures: Mapping[str, Future[Any]] = self._client.describe_topics(
            TopicCollection(list(names)), request_timeout=REQUEST_S
        )
        return futures

    def create_topic(self, name: str, partitions: int) -> bool:
        if not self._is_hub:
            return self._create(name, partitions, _OWN_CLOCK)
        return self.topic(name).state in ("missing", "denied") and self._create(name, partitions, {})

    def _refused(self, error: KafkaException, what: str, instead: str) -> ConfigError | None:
        return event_hubs.refusal(error, what, instead) if self._is_hub else None

    def _create(self, name: str, partitions: int, settings: dict[str, str]) -> bool:
        # -1: the broker's own default.replication.factor, which only its operator knows.
        creation = self._client.create_topics(
            [NewTopic(name, partitions, -1, config=settings)], operation_timeout=REQUEST_S, request_timeout=REQUEST_S
        )[name]
        try:
            creation.result(REQUEST_S + 1)
        except KafkaException as error:
            if error_of(error).code() == KafkaError.TOPIC_ALREADY_EXISTS:
                self._wait_until(name, lambda state: state != "missing", "still missing")  # it may be only a moment old
                return False
            if settings and error_of(error).code() in _SETTING_REFUSED:  # then ``risks`` names the missing setting
                return self._create(name, partitions, {})
            instead = (
                "create the event hub in Azure: az eventhubs eventhub create --resource-group GROUP --namespace-name "
                f"NAMESPACE --name {name} --partition-count {partitions}"
            )
            refused = self._refused(error, f"create the topic {name!r}", instead)
            if full := self.risks_of_needing([name]):
                failure = refused or publish_error(error, f"topic {name!r}", right="Create")
                refused = ConfigError(f"{full[0].what}; {full[0].fix}. In another tier: {failure}")
            raise refused or publish_error(error, f"topic {name!r}", right="Create") from error
        self._wait_until(name, lambda state: state == "ok", "not usable")
        return True

    def delete_topic(self, name: str) -> None:
        deletion = self._client.delete_topics([name], operation_timeout=REQUEST_S, request_timeout=REQUEST_S)[name]
        try:
            deletion.result(REQUEST_S + 1)
        except KafkaException as error:
            if error_of(error).code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                refused = self._refused(error, f"delete the topic {name!r}", "delete the event hub in Azure")
                raise refused or publish_error(error, f"topic {name!r}", right="Delete") from error
        self._wait_until(name, lambda state: state != "ok", "still there")

    def _wait_until(self, name: str, is_done: Callable[[str], bool], otherwise: str) -> None:
        """Waits until ``is_done`` accepts the topic's state, and raises PublishError on a timeout. The controller confirms a
        change before every broker knows of it."""
        deadline = time.monotonic() + REQUEST_S
        while not is_done(self.topic(name).state):
            if time.monotonic() >= deadline:
                raise PublishError(
                    f"topic {name!r} is {otherwise} after {REQUEST_S:.0f} s", blame=Blame.TOPIC, reason="slow_metadata"
                )
            time.sleep(0.02)

    def window(self, name: str) -> TopicRetention:
        return TopicRetention(name, None) if self._is_hub else window_of(name, self._topic_settings(name))

    def risks(self, topic: str | None = None) -> list[ConfigurationRisk]:
        if self._is_hub:  # it has no settings to show, and Azure keeps the replicas
            return list(event_hubs.risks(self._settings)) if topic is None else [event_hubs.RETENTION]
        if topic is None:
            return []  # a topic's settings include the defaults of the server
        with as_publish_errors(self._url):
            partitions = self._client.list_topics(topic, timeout=REQUEST_S).topics[topic].partitions.values()
        replicas = min((len(partition.replicas) for partition in partitions), default=1)
        return list(topic_risks(self._topic_settings(topic), replicas))

    def risks_of_needing(self, topics: Collection[str]) -> list[ConfigurationRisk]:
        """Returns the risks of an application that needs all these topics."""
        return event_hubs.count_risks(self._metadata(None, REQUEST_S).topics, topics) if self._is_hub else []

    def _topic_settings(self, name: str) -> dict[str, str]:
        with as_publish_errors(f"topic {name!r}", right="DescribeConfigs"):
            asked = self._client.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, name)], request_timeout=REQUEST_S)
            [entries] = [answer.result(REQUEST_S + 1) for answer in asked.values()]
        return {setting: entry.value for setting, entry in entries.items() if entry.value is not None}

    # Positions

    def _partitions(self, topics: Sequence[str]) -> list[Partition]:
        return [
            Partition(topic, number) for topic in dict.fromkeys(topics) for number in range(self._allowed(topic).partitions)
        ]

    def _allowed(self, topic: str) -> TopicState:
        """Returns the topic's state. Raises PublishError if access is denied, since the topic would otherwise look empty."""
        state = self.topic(topic)
        if state.state == "denied":
            raise PublishError(state.detail, blame=Blame.TOPIC, reason="denied")
        return state

    def starts(self, topics: Sequence[str], start: StartAt) -> dict[Partition, int]:
        partitions = self._partitions(topics)
        with as_publish_errors(self._url), self._client_of(READER) as client:
            return first_offsets(client, partitions, start)

    def lag(self, group: str, topics: Sequence[str]) -> list[Lag]:
        partitions = self._partitions(topics)
        if not partitions:
            return []
        with as_publish_errors(f"{self._url}, group {group!r}"):
            return self._lags.read(group, partitions, REQUEST_S)

    def set_position(self, group: str, position: RecordPosition) -> None:
        target = TopicPartition(*position, self._note(group, position))
        self._when_empty(lambda: self._alter(group, [target]), f"the position of group {group!r} in topic {position.topic!r}")

    def forget(self, group: str) -> None:
        def delete() -> None:
            try:
                delete_group(logged_in(self._settings), group, REQUEST_S)
            except KafkaException as error:
                instead = "the group's offsets remain, so give a new consumer another name, or use `bothends consumers reset`"
                if refused := self._refused(error, f"delete the group {group!r}", instead):
                    raise refused from error
                raise

        self._when_empty(delete, f"group {group!r}", right="Delete")

    def claim(self, group: str, database: DatabaseId, *, adopt: bool = False) -> None:
        if self._is_hub:
            event_hubs.check_group(group)
            database = event_hubs.truncate_database_name(database)

        def change() -> None:
            foreign = []
            stored = self._committed(group)
            notes = [decode(position.metadata) for position in stored]
            if before := {note.place for note in notes if note.database == database.id} - {database.name}:
                LOG.warning(
                    "group_used_from_another_address",
                    group=group,
                    before=min(before),
                    now=database.name,
                    do="if one database server is a snapshot of the other, run `bothends consumers detach` on the copy",
                )
            for position in stored:
                note = decode(position.metadata)
                if note.owner is not None and note.database != database.id:
                    if not adopt:
                        check_claim(group, note.owner, database)
                    text = encode(note._replace(database=database.id, place=database.name))
                    foreign.append(TopicPartition(position.topic, position.partition, position.offset, text))
            if foreign:
                self._alter(group, foreign)

        self._when_empty(change, f"group {group!r}")

    def _when_empty(self, change: Callable[[], None], what: str, *, right: str = "Read") -> None:
        """Repeats ``change`` until the group has no members. A static member stays in its group for the session timeout after
        it left, so this waits 6 s longer than that before it raises ConfigError."""
        self._cluster_id(REQUEST_S)  # raises at once if the broker is away
        session_ms = str(self._settings.get("session.timeout.ms", "")).strip()
        deadline, wait_s = math.inf, _GROUP_EMPTY_S + (int(session_ms) / 1000 - _SESSION_S if session_ms.isdecimal() else 0)
        while True:
            try:
                return retry_on(NO_COORDINATOR, lambda _: change(), REQUEST_S)
            except KafkaException as error:
                if error_of(error).code() not in _NOT_EMPTY:
                    raise publish_error(error, what, right=right) from error
            deadline = min(deadline, time.monotonic() + wait_s)  # from the first answer on
            if time.monotonic() >= deadline:
                raise ConfigError(f"{what}: the group has live members, whose work this would undo; stop its workers first")
            time.sleep(_LOOK_AGAIN_S)

    def _note(self, group: str, position: RecordPosition) -> str:
        """Returns the commit metadata for a position that an operator sets. It has the topic's current id, and keeps the
        group's database unchanged."""
        log = self.topic_ids([position.topic]).get(position.topic, "")
        with as_publish_errors(f"{self._url}, group {group!r}", right="Read"):
            [before] = self._committed(group, [Partition(position.topic, position.partition)])
        return encode(decode(before.metadata)._replace(log=log))

    @contextmanager
    def _client_of(self, group: str) -> Iterator[Consumer]:
        """Opens a client that talks to the group's coordinator and never joins the group. An admin client could do the same,
        but aborts the process if its connection ends at the wrong moment (librdkafka issue 4605)."""
        client = self._connect(group)
        try:
            yield client
        finally:
            client.close()

    def _connect(self, group: str, **settings: Any) -> Consumer:
        return Consumer(logged_in(self._settings) | CONSUMER | {"group.id": group, "error_cb": self._on_error} | settings)

    def _alter(self, group: str, positions: Sequence[TopicPartition]) -> None:
        """Commits positions from outside of the group, or raises KafkaException. A thread does it, since the client's commit
        has no time limit."""
        answer: Future[list[TopicPartition]] = Future()

        def commit() -> None:
            try:
                with self._client_of(group) as client:
                    done = client.commit(offsets=list(positions), asynchronous=False)
                answer.set_result(done)
            except Exception as error:
                answer.set_exception(error)

        threading.Thread(target=commit, name="bothends-kafka-commit", daemon=True, **empty_context()).start()
        try:
            done = answer.result(REQUEST_S)
        except TimeoutError:
            why = "the broker did not answer, and may still store the position; try again"
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT, why)) from None
        if partition_error := next((result.error for result in done or () if result.error is not None), None):
            raise KafkaException(partition_error)

    def _committed(self, group: str, partitions: Sequence[Partition] | None = None) -> list[TopicPartition]:
        """Returns the committed positions of ``partitions``, or of all partitions that the broker has."""
        if partitions is None:
            topics = self._client.list_topics(timeout=REQUEST_S).topics
            partitions = [Partition(name, number) for name, topic in topics.items() for number in topic.partitions]
        if not partitions:
            return []
        with self._client_of(group) as client, refusals_of(client):
            return committed(client, partitions, REQUEST_S)

    # Reading

    def read(self, topic: str, *, partition: int, offset: int, max_records: int) -> list[Record]:
        state, log = self._allowed(topic), self.topic_ids([topic]).get(topic, "")
        if state.state == "missing" or partition >= state.partitions:
            raise PublishError(
                f"topic {topic!r} has no partition {partition}: {state.detail or state.state}",
                blame=Blame.TOPIC,
                reason="unknown_topic",
            )
        with self._reading:
            if self._reader is None:
                self._reader = self._connect(READER, **{"enable.partition.eof": True, "fetch.wait.max.ms": 100})
            try:
                with as_publish_errors(f"{self._url}, topic {topic!r}", right="Read"):
                    return self._read(self._reader, TopicPartition(topic, partition, offset), max_records, log)
            finally:
                self._reader.unassign()

    def _read(self, reader: Consumer, start: TopicPartition, max_records: int, log: str) -> list[Record]:
        low, high = retry_on(NO_LEADER, lambda left_s: reader.get_watermark_offsets(start, timeout=left_s), REQUEST_S)
        if start.offset >= high:
            return []
        if start.offset < low:
            raise PositionLost(start.topic, start.partition, position=start.offset, low=low, high=high)
        reader.assign([start])
        records: list[Record] = []
        deadline = time.monotonic() + REQUEST_S
        while len(records) < max_records and time.monotonic() < deadline:
            for message in reader.consume(1, 0.5) + reader.consume(max(0, max_records - len(records) - 1), 0):
                error = message.error()
                if error is None:
                    records.append(record_of(message, self._settings, log))
                elif error.code() == KafkaError._PARTITION_EOF:
                    return records
                elif error.code() != KafkaError.GROUP_AUTHORIZATION_FAILED:  # it reads without its group
                    raise KafkaException(error)
        if not records:  # an empty list would say that the partition ends here
            raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
        return records[:max_records]

    def close(self) -> None:
        self._lags.close()
        with self._reading:
            reader, self._reader = self._reader, None
            if reader is not None:
                reader.close()
        with self._opening:
            doomed, self._open = [self._open], None
        if doomed != [None]:
            free(doomed, _FREE_S)
            open_owners.discard(self)


class PerTopicKafkaSubscription:
    """A ``contract.Subscription`` with one Kafka group member for each topic. An empty poll waits only on the topic ``usual``,
    so new records of the other topics are noticed by the next poll.

    Kafka balances the number of partitions per member regardless of their topics. So one worker could get all partitions of one
    topic, and the others none. Members that each read a single topic share that topic evenly.
    """

    def __init__(self, subscribe: Callable[[Sequence[str]], KafkaSubscription], topics: Sequence[str], usual: str) -> None:
        self._members: dict[str, KafkaSubscription] = {}
        with ExitStack() as opened:
            for topic in topics:
                self._members[topic] = subscribe([topic])
                opened.callback(self._members[topic].close)
            opened.pop_all()
        self._usual, self._turns = usual, deque(topics)

    def poll(self, max_records: int, timeout_s: float) -> list[Record]:
        for _ in self._members:
            topic = self._turns[0]
            self._turns.rotate(-1)
            if records := self._members[topic].poll(max_records, 0.0):
                return records
        return self._members[self._usual].poll(max_records, timeout_s) if timeout_s else []

    def ack(self, positions: Sequence[RecordPosition]) -> None:
        for topic, member in self._members.items():
            member.ack([position for position in positions if position.topic == topic])

    def pause(self, partitions: Sequence[Partition]) -> None:
        for partition in partitions:
            self._members[partition.topic].pause([partition])

    def resume(self, partitions: Sequence[Partition]) -> None:
        for partition in partitions:
            self._members[partition.topic].resume([partition])

    def rewind(self, position: RecordPosition) -> None:
        self._members[position.topic].rewind(position)

    def topic_ids(self) -> dict[str, str]:
        return {topic: id for member in self._members.values() for topic, id in member.topic_ids().items()}

    def close(self) -> None:
        first, *others = self._members.values()
        first.close(*others)
