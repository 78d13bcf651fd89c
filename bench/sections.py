"""The words of docs/benchmarks.md for each bench, and of the README's table. The full method is in the bench's result.

``{name}`` is the median of a figure, or a setting; ``{name:spread}`` adds the lowest and the highest round; ``{one/other}`` is
the ratio of two medians. Each figure has one place: a bench that needs a rate only to compare shows the ratio.
"""

__all__ = ["HEAD", "HEADLINE", "PEERS", "SECTIONS"]

HEADLINE = """\
| | On two cores, shared with PostgreSQL and Kafka |
| --- | --- |
| one relay publishes a backlog | {peers.ours-poll_drain_per_s} events/s, \
{peers.ours-poll_drain_per_s/peers.raw_drain_per_s} times the rate of the bare Kafka client; \
when it also keeps events for resending, its rate is {keeping.poll_ratio} times as high |
| from COMMIT to the broker's confirmation | {latency.wal_p50_ms} ms (median) when the relay reads PostgreSQL's \
write-ahead log; {latency.poll_p50_ms} ms when it polls |
| one worker process handles | {worker.worker_1_per_s} events/s, an UPDATE each; {worker.worker_pipeline_1_per_s} with \
`pipeline=True`; {worker.worker_batch_1_per_s} with a batch handler |
| the same with an ORM, default settings and PostgreSQL as the broker | {consumers.sqlalchemy_bothends_per_s} events/s with \
SQLAlchemy, {consumers.django_bothends_per_s} with Django |
| with 30 consumers that each get one message at a time | a delivery costs the worker \
{deliveries.plain_simultaneous_worker_ms} ms \
of processor time, or {deliveries.effects_simultaneous_worker_ms} ms with `effects=True` |
"""
"""Here a figure's name begins with that of its bench."""

HEAD = """\
# Benchmarks

{summary}## Method

{machine}

Database, brokers and everything measured share that machine, without a network's delay. Settings are durable: fsync,
`synchronous_commit`, `acks=all`. Things that are compared take turns. A figure is the median of its rounds, with the lowest
and highest in parentheses; p99 is the time that 99 of 100 events stay within.

`make bench` measures everything and writes this page. `bench/results/` has each bench's full method and further figures.
"""

PEERS = """\
## Relay

One relay process publishes a backlog from PostgreSQL to Kafka: bodies of {body_bytes} bytes, uncompressed, over {keys} keys.
The clock runs from the first record to the last, so its start is not timed. Latency is from the return of COMMIT until a
Kafka consumer has the record, for some seconds at 1,000 events/s or the lower rate shown. A figure without parentheses is
from one round.

bothends has [three sources](how-to/read-the-log.md): `poll` reads the outbox table, `wal` PostgreSQL's log, and `message`
events that are only in that log. The hand-written loop has a transaction per event.

| Relay | Events/s | Latency, median / p99, ms | Its CPU per event, µs | Memory, MB | Order |
|---|---|---|---|---|---|
BACKLOG

Writers that commit as fast as they can take a part of the cores. The next table gives the rates then, in percent of
`poll`'s rate above. No relay can exceed what is written. A JVM gains as it runs: after an hour Debezium would be faster still.

| Relay | Just started | Warm | Written |
|---|---|---|---|
LIVE

The other relays have the settings that were fastest in trials. Unless noted: USUAL.

SETTINGS
"""

_PEERS = {"procrastinate": "procrastinate {procrastinate}", "pgqueuer": "pgqueuer {pgqueuer}"}

SECTIONS = {
    "consumers": """\
## Consumers, beside task queues

Events/s of one worker process. The contenders get a backlog for a second or two in turn, in {rounds} rounds; the clock runs
from 20 to 95 % of it. The task queues take part in every fifth round, and the others are started anew after ten.
Each message adds 1 to one of 1,000 rows: by one UPDATE, or
by loading the row with a lock and saving it through an ORM. bothends has PostgreSQL as the broker.
The bare loop runs the same handler, 100 to a transaction, without broker or inbox. The task queues have no inbox: they run a
redelivered message again.

| | Driver | SQLAlchemy | SQLAlchemy, async | Django |
|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | "
        + " | ".join(
            "–" if (handler, row) == ("sqlalchemy_async", "celery") else f"{{{handler}_{row}_per_s:spread}}"
            for handler in ("driver", "sqlalchemy", "sqlalchemy_async", "django")
        )
        + " |\n"
        for row, name in {
            "bare_loop": "bare loop",
            "bothends": "bothends, defaults",
            "one_thread": "bothends, `concurrency=1`",
            "pgqueuer": "pgqueuer {pgqueuer}",
            "celery": "Celery {celery} on Redis",
            "procrastinate": "procrastinate {procrastinate}",
        }.items()
    )
    + """
With a handler that also waits 20 ms, the defaults reach {waiting_bothends_per_s:spread} of the 200 that four threads allow.

pgqueuer takes batches of 100, or 500 without an ORM; procrastinate runs eight jobs at once and deletes finished ones. Both
have uvloop, asyncpg in the handler without an ORM, and eight threads for a synchronous ORM. pgqueuer's own queue uses asyncpg,
procrastinate's psycopg. Celery has the solo pool, late acknowledgements and no results.
""",
    "deliveries": """\
## One message at a time

A backlog shares its transactions among many messages, but ordinary traffic does not. Here one worker has {consumers} consumers
on ten topics, and each consumer gets {rate} messages a second. The first figure in a cell is for messages that all consumers
get simultaneously, and the second for the same messages spread out over time. The handler inserts a row. With `effects=True`
it is a coroutine that first makes one `ctx.once`. bothends has PostgreSQL as the broker unless Kafka is named.

The figures are for one delivery, from {rounds} rounds. The server's time is that of the worker's sessions. Producers and relays
are not counted. The task queues have no inbox. The hand-written loop has an inbox and the same round trips as bothends, but no
retries, timeouts or second worker. The rows are measured minutes apart, in which a shared machine can change its speed by a
factor of two. Only the ratios in the next section are from turns that alternate.

| | Worker's processor time, ms | Server's, ms | Statements | Context switches | Threads |
|---|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | "
        + "".join(
            f"{{{row}_simultaneous_{what}}} / {{{row}_spread_{what}}} | "
            for what in ("worker_ms", "server_ms", "statements", "switches")
        )
        + f"{{{row}_simultaneous_threads}} |\n"
        for row, name in {
            "plain": "bothends",
            "effects": "bothends, `effects=True`",
            "kafka": "bothends on Kafka",
            **_PEERS,
            "loop": "hand-written loop",
        }.items()
    )
    + """\
| bothends, simultaneous, beside {busy_loops} busy loops | {plain_busy_worker_ms}, or {plain_busy_over_quiet} times the first \
row | – | – | – | – |
| bothends with {many_consumers} consumers | – | – | – | – | {many_consumers_threads} |

Most of the worker's time is the Python of the handler's transaction: the inbox, the start marker and the guards.
Simultaneous messages run on eight threads, which take the interpreter from each other at each call of the database driver.

## Against version {against}

The two versions take turns, and each ratio is the median of the rounds' ratios. Single rounds differ widely on a shared
machine. To compare with another commit, run `make bench-deliveries ARGS="--against COMMIT --rounds 10"`, or
`make bench-baseline` with the same arguments for the backlog of one consumer.

| A delivery's processor time, as a share of that in {against} | Worker, simultaneous | Worker, spread out | \
Server, simultaneous |
|---|---|---|---|
"""
    + "".join(
        f"| {name} | {{{row}_simultaneous_worker_ratio:spread}} | {{{row}_spread_worker_ratio:spread}} | "
        f"{{{row}_simultaneous_server_ratio:spread}} |\n"
        for row, name in {"plain": "plain handler", "effects": "`effects=True`", "kafka": "on Kafka"}.items()
    )
    + """
| | This code | {against} | Ratio |
|---|---|---|---|
| a burst of {burst} messages for each consumer, whose plain handlers wait {wait_ms} ms, messages/s | \
{plain_burst_per_s:spread} | {plain_before_burst_per_s:spread} | {plain_burst_ratio:spread} |
| the same with `effects=True` | {effects_burst_per_s:spread} | {effects_before_burst_per_s:spread} | \
{effects_burst_ratio:spread} |
| the server's processor seconds a minute for {replicas} idle workers, which poll because PgBouncer passes on no \
notifications | {pooled_server_s_per_min} | {pooled_before_server_s_per_min} | \
{pooled_server_s_per_min/pooled_before_server_s_per_min} |
""",
    "baseline": """\
### A backlog of one consumer

One consumer with default settings inserts a row for each event, in {rounds} rounds. PostgreSQL is the broker, and the relay
reads the log.

| | This code | {against} | Round by round |
|---|---|---|---|
| the worker's CPU per event of a backlog, µs | {now_cpu_us:spread} | {before_cpu_us:spread} | {cpu_ratio:spread} times |
| median from COMMIT to the handler, at {rate_per_s} events/s, ms | {now_p50_ms:spread} | {before_p50_ms:spread} | \
{later_ms:spread} later |
""",
    "sagas": """\
## Sagas, beside DBOS

One process starts 200 to 1,000 orders, and runs them. Each of three steps inserts a row. Every tenth order is refused at its
last step, and the other two are undone. The clock runs until all have ended, in {rounds} rounds; then the rows are checked.
bothends has the same PostgreSQL as the broker. Defaults are compared with defaults, and tuned with tuned, round by round.

| | Starts | Sagas/s | bothends' rate over it | One order alone, ms |
|---|---|---|---|---|
| bothends | one by one | {bothends_per_s:spread} | – | {bothends_alone_ms} |
| bothends | all in one transaction | {bothends_backlog_per_s:spread} | – | {bothends_backlog_alone_ms} |
| bothends, tuned | all in one transaction | {bothends_tuned_per_s:spread} | – | {bothends_tuned_alone_ms} |
| DBOS {dbos} | one by one | {dbos_per_s:spread} | {bothends_ratio} and {bothends_backlog_ratio} | {dbos_alone_ms} |
| DBOS, tuned | one by one | {dbos_tuned_per_s:spread} | {bothends_tuned_ratio} | {dbos_tuned_alone_ms} |
| DBOS, tuned, with steps that a crash can repeat | one by one | {dbos_steps_per_s:spread} | – | {dbos_steps_alone_ms} |

Only the first row starts its orders as DBOS does. Its aim is 1.5 times DBOS's rate, and that of the next two is three times.

DBOS calls its steps as functions, each in a datasource's transaction; the last row has plain steps on psycopg. Tuned, four
threads call the workflow, at READ COMMITTED. A saga sends each step as a command, which another service could receive: seven
messages pass outbox, broker and inbox for one order. Tuned, the three receivers have
`concurrency=1`, and `transaction_s` is 0.5.
""",
    "celery_calls": """\
## Celery with the outbox

A Django process makes {calls} calls in each of {rounds} rounds, 20 ms apart and each after an INSERT. Celery {celery}
runs them in a prefork worker, without a result backend. Each figure is a round's median, in milliseconds. All have their
default settings.

| | `delay()` in a transaction | `delay()` outside one | Until the task begins |
|---|---|---|---|
"""
    + "".join(
        f"| {name}, {server} | {{{broker}_{row}_delay_ms:spread}} | {{{broker}_{row}_alone_ms}} "
        f"| {{{broker}_{row}_begin_ms}} |\n"
        for broker, server in {"redis": "Redis", "rabbitmq": "RabbitMQ"}.items()
        for row, name in {"plain": "Celery", "bothends": "bothends", "django_celery_outbox": "django-celery-outbox"}.items()
    )
    + """
Plain Celery does not wait for RabbitMQ to confirm a call. While the broker refuses connections, the slowest of a new
process's second to tenth call takes {redis_down_ms} ms with bothends on Redis, and {rabbitmq_down_ms} ms on RabbitMQ.
""",
    "tasks": """\
## Django tasks, beside task queues

One process enqueues tasks one by one while the workers run. Each task adds 1 to one of 1,000 rows with one `update()` of
Django's ORM. The clock runs from the first `enqueue` until the last result is stored, in {rounds} rounds; then each row is
checked. All have Django {django}, the same PostgreSQL and `CONN_MAX_AGE=None`. Processor time is for one task, without that of
the servers.

| | Tasks/s | `enqueue`, ms | Processor: caller, ms | Processor: workers, ms |
|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | {{{row}_per_s:spread}} | {{{row}_enqueue_ms}} | {{{row}_caller_cpu_ms}} | {{{row}_worker_cpu_ms}} |\n"
        for row, name in {
            "bothends": "bothends",
            "db": "django-tasks-db {django-tasks-db}",
            "procrastinate": "procrastinate {procrastinate}",
            "celery": "Celery {celery}, results in Redis",
            "bothends_tuned": "bothends, tuned",
            "db_tuned": "django-tasks-db, tuned",
            "procrastinate_tuned": "procrastinate, tuned",
            "celery_db_tuned": "Celery, tuned, results in PostgreSQL",
            "celery_tuned": "Celery, tuned, results in Redis",
        }.items()
    )
    + """
| | Default | Tuned: two worker processes, and |
|---|---|---|
| bothends | `bothends run`, `"results": True`, PostgreSQL as the broker | no log line for each task |
| django-tasks-db | `db_worker`, which polls once a second | `db_worker --interval 0.05`, no log line for each task |
| procrastinate | `procrastinate worker`; it stores a status, and no return value | `procrastinate worker --concurrency 4` |
| Celery | `celery worker` on Redis, which connects to PostgreSQL anew for each task | the solo pool, a prefetch of 64, \
`CELERY_DB_REUSE_MAX`, no gossip; django-celery-results for PostgreSQL |

Only bothends commits a task's write together with its result and an inbox row. Celery's `enqueue` joins no transaction,
and it acknowledges a task before it runs.
""",
    "footprint": """\
## Footprint and idle cost

One worker with default settings and up to ten topics, and PostgreSQL as the broker unless another is named. It is watched for
{seconds} s while idle. In the burst each consumer gets {burst} messages, whose handlers wait {wait_ms} ms and insert a row. A
proxy counts the database's connections and statements. Threads, memory and processor time include the supervisor; 60,000 ms
a minute are one core. A task queue has a task for each consumer, runs four at once for each, and has a pool of up to eight
connections.

| | Consumers | Connections, idle / burst | Threads | Memory, MB | Idle: statements a minute | Idle: CPU, ms a minute |
|---|---|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | {consumers} | "
        + (
            "{X_idle_connections} / {X_burst_connections} | {X_idle_threads} / {X_burst_threads} | "
            "{X_idle_memory_mb} / {X_burst_memory_mb} | {X_idle_statements_per_min} | {X_idle_cpu_ms_per_min} |\n"
        ).replace("X", f"{row}_{consumers}")
        for consumers in (1, 5, 30)
        for row, name in {"bothends": "bothends", "kafka": "bothends on Kafka", **_PEERS}.items()
    )
    + "".join(
        f"| {name} | {'–' if row.startswith('relay') else 30} | "
        + (
            "{X_connections} / – | {X_threads} / – | {X_memory_mb} / – | {X_statements_per_min} | {X_cpu_ms_per_min} |\n"
        ).replace("X", f"{row}_idle")
        for row, name in {
            "redis_30": "bothends on Redis",
            "amqp_30": "bothends on RabbitMQ",
            "sqs_30": "bothends on SQS (an emulator)",
            "mqtt_30": "bothends on MQTT",
            "embedded_30": "bothends on the embedded log",
            "relay_wal": "a relay that reads the log",
            "relay_poll": "a relay that polls",
        }.items()
    ),
    "waiting": """\
## Handlers that wait

One worker may run {calls} coroutines at once, each of which waits {call_s} s outside and then inserts a row. For bothends
they have `effects=True`. The table has the most at any moment, in {rounds} rounds.

| | Calls in flight | Connections | Threads | Memory, MB |
|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | " + "{X_calls:spread} | {X_connections:spread} | {X_threads:spread} | {X_mb} |\n".replace("X", row)
        for row, name in {"bothends": "bothends", **_PEERS}.items()
    )
    + """
A handler that waits within its transaction keeps a connection, so the setting `connections` limits how many of these finish.
Here {consumers} consumers each get {messages} messages, whose handlers wait {wait_ms} ms. The task queues run four at once for
each consumer, and hold no transaction while they wait.

| | Events/s |
|---|---|
| bothends, defaults | {budget_default_per_s:spread} |
| bothends, `connections=32` | {budget_32_per_s:spread} |
| bothends, `connections=120` | {budget_120_per_s:spread} |
"""
    + "".join(f"| {name} | {{{row}_per_s:spread}} |\n" for row, name in _PEERS.items()),
    "rolling": """\
## A rolling deployment

A worker has {messages} messages, whose handlers take {handler_s} s, and runs four at once. Every {step_s} s, in turn, a new
worker starts or the older one gets SIGTERM. Each handler notes its begin in a file, so a run that is rolled back counts.

| | Runs begun again | Workers started | Seconds until all are done |
|---|---|---|---|
"""
    + "".join(
        f"| {name} | " + "{X_again:spread} | {X_started} | {X_s} |\n".replace("X", row)
        for row, name in {
            "transaction": "bothends",
            "call": "bothends, `effects=True`",
            "kafka": "bothends on Kafka",
            **_PEERS,
        }.items()
    ),
    "latency": """\
## Latency

Milliseconds from the return of COMMIT until the relay has Kafka's confirmation, at {rate_per_s} transactions a second, in
{rounds} rounds of {seconds} s. A writer that wakes late makes its event look faster, so the last column, which includes
COMMIT, is the upper bound.

| Source | Median | p99 | Slowest | Median / p99 with COMMIT |
|---|---|---|---|---|
"""
    + "".join(
        "| `X` | {X_p50_ms} | {X_p99_ms} | {X_max_ms} | {X_with_commit_p50_ms} / {X_with_commit_p99_ms} |\n".replace("X", one)
        for one in ("poll", "wal", "message")
    )
    + """\
| [PostgreSQL as the broker](how-to/postgresql-broker.md): from the start of a relay's append until a waiting worker calls the \
handler, at {appends_per_s} events/s | {wake_p50_ms} | {wake_p99_ms} | – | – |
""",
    "worker": """\
## Worker

Events/s with psycopg and `concurrency=1`, in {rounds} rounds. Each event updates one of {rows} rows, and publishing runs at the
same time, which can be the limit on RabbitMQ. *Plain loop* is a hand-written consumer with one transaction per event, inbox
row included; a worker commits up to {batch_max} events together. The more a handler does, the smaller these differences.
Four processes wait for each other's row locks and share the cores, so they can be slower than one.

| | Kafka | RabbitMQ | Redis | Kafka, four processes |
|---|---|---|---|---|
"""
    + "".join(
        f"| {what} |"
        + "".join(f" {{{column.replace('X', name)}_per_s:spread}} |" for column in ("X_1", "rabbitmq_X_1", "redis_X_1", "X_4"))
        + "\n"
        for what, name in {
            "plain loop": "one_by_one",
            "ordinary handler": "worker",
            "`pipeline=True`": "worker_pipeline",
            "batch handler": "worker_batch",
        }.items()
    ),
    "enqueue": """\
## The cost of `add`

Microseconds for a transaction with one INSERT, on one psycopg connection, {transactions_each} of each kind. With `select 1` in
place of `add` it takes {bare+trip_us}, and with a bare INSERT of the event's row {bare+insert_us}.
On a slower disk COMMIT takes longer, and the share of `add` shrinks.

| | Without `add` | With `add` | With `add`, source `message` |
|---|---|---|---|
| plain | {bare_us} | {add_us} | {message_us} |
| pipelined | {pipelined_bare_us} | {pipelined_add_us} | {pipelined_message_us} |
""",
    "brokers": """\
## Adapters beside their bare clients

Events are published until all are confirmed, and then read, without an outbox or a handler, in {rounds} rounds. The bare client
moves the same keys, bodies and headers, without a group or any check. On PostgreSQL it copies them into one plain table. On
RabbitMQ it writes straight to the streams; the adapter goes through exchanges, so that other programs can bind queues to
them, and there the server's processor time is the limit.

| Adapter | Publishing, events/s | Times the bare client's rate | Reading, events/s | Times the bare client's rate |
|---|---|---|---|---|
"""
    + "".join(
        f"| {title} |"
        + "".join(f" {{{name}_{step}_adapter_per_s:spread}} | {{{name}_{step}_ratio}} |" for step in ("publish", "read"))
        + "\n"
        for title in ("PostgreSQL", "Kafka", "Redis", "RabbitMQ", "MQTT")
        for name in [title.lower()]
    )
    + """
The clouds were not tried. Their requests are counted against emulators and a stand-in, for publishing and reading 1,000 events
with 100 keys. An idle hour is calculated from shorter waits. Pub/Sub's emulator ends each wait early, so it has no such figure.

| Requests | Per 1,000 events | Per idle hour |
|---|---|---|
| SQS with SNS | {sqs_requests} | {sqs_idle_requests} |
| Pub/Sub | {pubsub_requests} | – |
| Service Bus | {servicebus_requests} | {servicebus_idle_requests} |
""",
    "embedded": """\
## SQLite and the embedded broker

With `synchronous=FULL`, `add` reaches {add_alone_per_s} events/s, or {add_together_per_s} in transactions of 100. The relay
publishes {relay_per_s} and a worker handles {worker_per_s}. Each ran alone, in {rounds} rounds; together they share SQLite's
single writer.
""",
    "idempotency": """\
## The inbox in your own code, and requests

A transaction with one INSERT takes {inbox_us/bare_us} times as long with `inbox.add`, which also compares bodies, and
{by_hand_us/bare_us} times with a hand-written table of seen ids. Dropping a copy takes {copy_us/bare_us} times as long.
`ask` gets its answer over Kafka in {ask_ms:spread} ms, with one request at a time and everything in one process.
""",
    "kill": """\
## Killed processes

A relay and {workers} workers, without standby processes, get SIGKILL at {rate_per_s} events/s, {rounds} times each. Latency
runs from the producer's COMMIT to the handler's statement, for events sent around a kill. A pause is the longest time that a
partition stood still. Most of it is Python starting, or in the last row Kafka's session timeout. A lost event fails the run;
{doubled} events took effect twice.

| Killed | Median, ms | p99, ms | Pause, s |
|---|---|---|---|
| between kills, catching up included | {calm_p50_ms} | {calm_p99_ms} | – |
"""
    + "".join(
        f"| {what} | {{{name}_p50_ms}} | {{{name}_p99_ms}} | {{{name}_gap_s:spread}} |\n"
        for name, what in {
            "relay": "relay",
            "worker": "worker",
            "both": "both",
            "relay_supervisor": "relay's supervisor",
            "worker_supervisor": "worker's supervisor",
            "member_left": "worker, not restarted",
        }.items()
    ),
    "rebalance": """\
## Rebalances

A second worker joins or leaves a Kafka group every {every_s} s, {changes} times, at {rate_per_s} events/s; {doubled} events
took effect twice. Latency runs from sending to the handler's COMMIT. The figures lack a killed worker's latencies, and the
copies of its last 20 ms.

| It is | Events | Copies dropped | Median, ms | p99, ms |
|---|---|---|---|---|
| stopped | {stopped_events} | {stopped_duplicates} | {stopped_p50_ms} | {stopped_p99_ms} |
| killed | {killed_events} | {killed_duplicates} | {killed_p50_ms} | {killed_p99_ms} |
""",
    "failing_key": """\
## One failing key

While one key of {keys} keeps failing, a worker handles the others at {throughput_ratio:spread} times its usual rate, in
{rounds} rounds. At {paced_per_s} events/s, their p99 is {p99_ratio:spread} times the usual. If many keys fail, the rate falls:
each failure rolls back a batch.
""",
    "urgent": """\
## An urgent task

Behind {backlog} tasks of {task_ms} ms in its queue's topic, a Django task with a priority begins {wait_s:spread} s after
`enqueue` is called, in {rounds} rounds. The project has the default settings, one relay and one worker. Behind long tasks it
waits until one of them ends.
""",
    "limits": """\
## Limits

{workers} workers with `rate="10/s"` get {calls_per_s} calls a second through an API that counts a sliding window. It refuses
{refused_percent} % of them. With `running=3` it sees at most {most_running} at once, and a killed worker's slot is used
again after {slot_free_leases} leases. Behind one tenant's {fairness_events} limited events, those of others are done after
{others_s} s with PostgreSQL as the broker, and after {others_on_kafka_s} s with Kafka.
That tenant goes on at {tenant_per_s} events/s.

An event costs a worker {none_us} µs of processor time without a limit, {rate_us} µs with a rate that is never reached, and
{tenant_us} µs with `rate`, `running` and `by`. An event that is parked and woken costs a transaction of its own besides.
""",
    "backlog": """\
## A large backlog

A relay publishes {waiting} waiting events at {ratio} times its rate with {small}, within {rss_max_mb} MB of memory. This is one
round. Nothing is written meanwhile, and the rows come from the kernel's cache.
""",
    "growth": """\
## Full tables

Outbox and inbox hold a million old rows each, and a tenth as many dead letters. Compared with empty tables, in {rounds} rounds,
an event takes {add_ratio:spread} times as long in `add`, {relay_ratio:spread} in the relay, and
{handle_ratio:spread} in a worker. The tables were vacuumed. Differences below 10 % are noise.
""",
    "keeping": """\
## Keeping and verifying

The rate with [`outbox_keep`](how-to/lost-events.md), as a share of the rate without it, in {rounds} rounds.
A relay drains {relayed} events of 200 bytes from PostgreSQL to Kafka. A worker handles a backlog, and compares its manifests.

| | With : without |
|---|---|
| `add` | {add_ratio:spread} |
| relay, `poll` | {poll_ratio:spread} |
| relay, `wal` | {wal_ratio:spread} |
| relay, `message` | {message_ratio:spread} |
| worker, an UPDATE each | {worker_ratio:spread} |
| worker, batch handler | {batch_ratio:spread} |

With {kept} events kept, a relay has {full_ratio:spread} of its rate with few, and takes {many_mb} MB against {few_mb}.
A kept event takes {stored_bytes} bytes in the database. Purging is not measured.
""",
    "pinned": """\
## Long transactions

Readers hold snapshots for {pinned_s} s, so PostgreSQL cannot remove dead rows. At {rate_per_s} events/s, the relay's query
takes {before_claim_p50_ms} ms before and {last_claim_p50_ms} ms at the end. These readers leave the outbox alone. One that
reads it, such as a dump, makes it grow until that reader ends.
""",
    "dashboard": """\
## Dashboard

With {inbox_rows} inbox rows and {dead_letters} dead letters ({consumers} consumers, {causes} causes), the server makes the
first page in {page_ms:spread} ms. Each of {rounds} requests asked PostgreSQL and Kafka anew; no worker ran. The first request
after a start also connects, and takes {after_start_ms} ms.
""",
    "upgrade": """\
## Upgrade

With {inbox_rows} inbox rows, `schema apply` carries over [the first release's tables](../CHANGELOG.md#upgrade-from-deacb9c) in
{postgresql_s:spread} s on PostgreSQL, which is {ratio} times as long as `VACUUM FULL` of that inbox. On SQLite it takes
{sqlite_s:spread} s. Checking that the tables fit, as each start and command does, takes {check_ms} ms on PostgreSQL.
""",
    "check": """\
## The check

[`bothends check`](how-to/check-your-code.md) finds the bug of a small, unchanged program on PostgreSQL in {celery_s:spread} s
for a Celery task, {django_s:spread} s for a Django view and {fastapi_s:spread} s for a FastAPI route. A plain function on
SQLite takes {sqlite_s:spread} s. These times are those of the whole command.
""",
    "scale": """\
## Larger loads

[A thousand million events a day](explanation/scale.md) is calculated and simulated; that load was never run.
""",
}
