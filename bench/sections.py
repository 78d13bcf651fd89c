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

The database, the brokers and the measured programs share that machine, so there is no network delay unless a section
adds one. All settings are durable: fsync, `synchronous_commit` and `acks=all`. Programs that are compared run
alternately. Each figure is the median of several rounds, with the lowest and highest round in parentheses. p99 is the 99th
percentile.

`make bench` runs all benchmarks in one to two hours, and writes this page. `bench/results/` has each benchmark's full method
and more figures. To compare the current code with another commit, run `make bench-deliveries`, `make bench-consumers`,
`make bench-enqueue` or `make bench-baseline` (a backlog of one consumer) with `ARGS="--against COMMIT"`.
"""

PEERS = """\
## Relay

One relay process publishes a backlog from PostgreSQL to Kafka. The events have uncompressed bodies of {body_bytes} bytes, and
{keys} different keys. The rate is measured from the first record to the last, so it excludes startup. Latency is the time
from the return of COMMIT until a Kafka consumer receives the record, at 1,000 events/s unless the table shows a lower rate. A
rate without parentheses comes from a single round.

The bothends relay has [three sources](reference/relay.md). `poll` queries the outbox table, `wal` streams that table's rows
from PostgreSQL's write-ahead log, and `message` streams events that are written only to that log. The hand-written loop uses
one transaction per event.

| Relay | Events/s | Latency, median / p99, ms | Relay CPU per event, µs | Memory, MB | Order |
|---|---|---|---|---|---|
BACKLOG

In the next table, writers commit as fast as they can while the relay runs, and compete with it for the cores. The rates are
percentages of the `poll` rate above. A relay cannot exceed the rate at which events are written. The JVM speeds up as it
runs, so Debezium would be faster after an hour.

| Relay | Just after startup | After warming up | Rate of the writers |
|---|---|---|---|
LIVE

The other relays use the settings that were fastest in trials. Unless the list states otherwise, their durability is: USUAL.

SETTINGS
"""

_PEERS = {"procrastinate": "procrastinate {procrastinate}", "pgqueuer": "pgqueuer {pgqueuer}"}

SECTIONS = {
    "consumers": """\
## Consumers, beside task queues

The table shows how many events per second one worker process handles from a backlog. Each message adds 1 to one of 1,000
rows, either with a single UPDATE ("Driver") or by locking, loading and saving the row through an ORM. bothends uses
PostgreSQL as the broker. The bare loop calls the same handler 100 times per transaction, without a broker or an inbox. The
task queues have no inbox, so they would run a redelivered message again.

In each of {rounds} rounds, each program works through a backlog of a second or two, and is timed from 20% to 95% of it. The
task queues take part in every fifth round, and the other programs are restarted after ten rounds.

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
If the handler also waits for 20 ms, the default four threads allow at most 200 events/s, and bothends reaches
{waiting_bothends_per_s:spread}.

pgqueuer fetches batches of 100, or 500 without an ORM. procrastinate runs eight jobs concurrently, and deletes finished jobs.
Both use uvloop, asyncpg for the handler without an ORM, and eight threads for a synchronous ORM. For the queue itself,
pgqueuer uses asyncpg and procrastinate uses psycopg. Celery uses the solo pool and late acknowledgements, and stores no
results.
""",
    "deliveries": """\
## One message at a time

Messages in a backlog share transactions, but messages in ordinary traffic do not. In this benchmark, one worker runs
{consumers} consumers on ten topics, and each consumer receives {rate} messages per second. The handler inserts a row. With
`effects=True`, the handler is a coroutine that first calls `ctx.once`. bothends uses PostgreSQL as the broker, unless the row
names Kafka.

The table shows the cost of one delivery, over {rounds} rounds, without producers and relays. In each cell, the first figure
applies when all consumers receive their messages simultaneously, and the second when the messages are spread out over time.
The database's time covers only the worker's connections.

The task queues have no inbox. The hand-written loop has an inbox and records each start as bothends does, but does not
support retries, timeouts or a second worker. The rows were measured minutes apart, and a shared machine's speed can change by
a factor of two in that time.

| | Worker CPU, ms | Database CPU, ms | Statements | Context switches | Threads |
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
| bothends, simultaneous, while {busy_loops} other processes saturate the cores | {plain_busy_worker_ms}, or \
{plain_busy_over_quiet} times the figure without them | – | – | – | – |
| bothends with {many_consumers} consumers | – | – | – | – | {many_consumers_threads} |

The worker spends most of its time in the Python code around the handler: writing the inbox row, recording that the handler
has started, and guarding the transaction. Up to eight messages run at once, each on a thread of its consumer, and these threads
compete for the GIL at each call to the database driver.

Behind PgBouncer, which does not forward notifications, idle workers have to poll. {replicas} such workers cost the database
{pooled_server_s_per_min} s of CPU time per minute.

| A burst of {burst} messages per consumer, with handlers that wait {wait_ms} ms | Messages/s |
|---|---|
| plain handlers | {plain_burst_per_s:spread} |
| `effects=True` | {effects_burst_per_s:spread} |
""",
    "distance": """\
## Across a network

A proxy adds a round trip of 1 ms or 10 ms to all connections between the worker and PostgreSQL. Each message adds 1 to one of
1,000 rows with a single UPDATE. bothends runs with its defaults, which give the handler {connections} connections, and uses
PostgreSQL as the broker. The task queues' handlers get as many connections. Every product has further connections for its own
work. The programs take turns in {rounds} rounds.

| | Round trip, ms | Backlog, events/s | Round trips per event of a backlog | A single event, ms | Its sequential round trips |
|---|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | {ms} | "
        + "{X_per_s:spread} | {X_backlog_trips} | {X_single_ms:spread} | {X_single_trips} |\n".replace("X", f"at_{ms}_{row}")
        for ms in (1, 10)
        for row, name in {"bothends": "bothends", **_PEERS}.items()
    )
    + """
A single event is timed from just before it is added until its effect is visible. Its count includes the round trips that
have ended by then, so it excludes the commit's own. For bothends, the relay publishes the event, the worker fetches it, and the
worker's transaction takes three round trips: BEGIN with the inbox row, the handler's statement, and COMMIT. pgqueuer fetches
the job, and its handler's statement commits by itself.

In a backlog, each statement of a handler takes one round trip, so the number of connections limits the rate. To go beyond that
limit, raise `concurrency`, or use `pipeline=True` or a batch handler.

At a round trip of {start_ms} ms, a worker with {consumers} consumers is ready after {restart_s} s and {restart_trips}
sequential round trips. Its first start, which registers the consumers, takes {first_start_s} s and {first_start_trips} round
trips. `bothends health` sends {health_statements} statements for this service.
""",
    "sagas": """\
## Sagas, beside DBOS

One process starts and runs 200 to 1,000 orders, in each of {rounds} rounds. An order has three steps, each of which inserts a
row. Every tenth order is rejected at its last step, so its first two steps are compensated. The time is measured until all
orders have ended, and the rows are then verified. bothends uses the same PostgreSQL server as its broker. The ratios compare
default with default settings, and tuned with tuned settings, within each round.

| | Orders are started | Sagas/s | bothends' rate relative to this row | A single order, ms |
|---|---|---|---|---|
| bothends | one by one | {bothends_per_s:spread} | – | {bothends_alone_ms} |
| bothends | all in one transaction | {bothends_backlog_per_s:spread} | – | {bothends_backlog_alone_ms} |
| bothends, tuned | all in one transaction | {bothends_tuned_per_s:spread} | – | {bothends_tuned_alone_ms} |
| bothends, `relay_source=wal` | singly, after a pause | – | – | {wal_alone_ms} |
| bothends, `relay_source=poll` | singly, after a pause | – | – | {poll_alone_ms}, or {poll_over_wal} times as long |
| DBOS {dbos} | one by one | {dbos_per_s:spread} | {bothends_ratio} and {bothends_backlog_ratio} | {dbos_alone_ms} |
| DBOS, tuned | one by one | {dbos_tuned_per_s:spread} | {bothends_tuned_ratio} | {dbos_tuned_alone_ms} |
| DBOS, tuned, with steps that a crash can repeat | one by one | {dbos_steps_per_s:spread} | – | {dbos_steps_alone_ms} |

Only the first bothends row starts its orders in the same way as DBOS. The default DBOS row shows the ratios for the first two
bothends rows. The benchmark's goal is a ratio of 1.5 for the first bothends row, and 3 for the other two.

DBOS calls its steps as functions, each in a datasource transaction, except that the last row uses plain steps with psycopg.
The tuned DBOS calls the workflow from four threads, at READ COMMITTED. A bothends saga sends each step as a command that
another service could receive, so one order passes seven messages through the outbox, the broker and the inbox. The tuned
bothends sets `concurrency=1` on the three receiving consumers, and `transaction_s` to 0.5.
""",
    "celery_calls": """\
## Celery with the outbox

In each of {rounds} rounds, a Django process makes {calls} task calls, 20 ms apart and each after an INSERT. Celery {celery}
runs the tasks in a prefork worker, without a result backend. All products use their default settings. The figures are median
times in milliseconds.

| | `delay()` in a transaction | `delay()` outside a transaction | Until the task starts |
|---|---|---|---|
"""
    + "".join(
        f"| {name}, {server} | {{{broker}_{row}_delay_ms:spread}} | {{{broker}_{row}_alone_ms}} "
        f"| {{{broker}_{row}_begin_ms}} |\n"
        for broker, server in {"redis": "Redis", "rabbitmq": "RabbitMQ"}.items()
        for row, name in {"plain": "Celery", "bothends": "bothends", "django_celery_outbox": "django-celery-outbox"}.items()
    )
    + """
Plain Celery does not wait for RabbitMQ to confirm a call. With bothends, calls stay fast while the broker refuses
connections: after a new process's first call, the slowest of the next nine takes {redis_down_ms} ms on Redis, and
{rabbitmq_down_ms} ms on RabbitMQ.

The same run includes a database that has {ended} ended calls in
`celery_calls`. For the last column, the worker's two processes finish a backlog of {backlog} empty tasks that is already in
Celery's broker.

| | `delay()` in a transaction, ms | Until the task starts, ms | Empty tasks per second |
|---|---|---|---|
"""
    + "".join(
        f"| {name}, {server} | {{{broker}_{row}_delay_ms}} | {{{broker}_{row}_begin_ms}} | {{{broker}_{row}_per_s:spread}} |\n"
        for broker, server in {"redis": "Redis", "rabbitmq": "RabbitMQ"}.items()
        for row, name in {
            "plain": "Celery",
            "bothends": "bothends",
            "full": "bothends with {ended} ended calls",
        }.items()
    ),
    "tasks": """\
## Django tasks, beside task queues

One process enqueues tasks one by one while the workers run. Each task adds 1 to one of 1,000 rows with a Django ORM
`update()`. In each of {rounds} rounds, the time is measured from the first `enqueue` until the last result is stored, and the
rows are then verified. All products use Django {django}, the same PostgreSQL server and `CONN_MAX_AGE=None`. CPU time is per
task, and excludes the database and the broker.

| | Tasks/s | `enqueue`, ms | Caller CPU, ms | Worker CPU, ms |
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
| | Default setup | Tuned setup, with two worker processes |
|---|---|---|
| bothends | `bothends run`, `"results": True`, PostgreSQL as the broker | no log line for each task |
| django-tasks-db | `db_worker`, which polls once a second | `db_worker --interval 0.05`, no log line for each task |
| procrastinate | `procrastinate worker`, which stores no return value | `procrastinate worker --concurrency 4` |
| Celery | `celery worker` on Redis, which reconnects to PostgreSQL for each task | the solo pool, a prefetch of 64, \
`CELERY_DB_REUSE_MAX`, no gossip; django-celery-results for PostgreSQL |

Only bothends commits a task's write together with its result and an inbox row. Celery enqueues tasks outside the caller's
transaction, and acknowledges each task before running it.
""",
    "footprint": """\
## Footprint and idle cost

One worker with default settings reads up to ten topics, with PostgreSQL as the broker unless the row names another broker.
The worker is first observed for {seconds} s while idle. Each consumer then receives a burst of {burst} messages, whose
handlers wait {wait_ms} ms and insert a row. Cells with two figures show the idle value and the burst value.

A proxy counts database connections and statements. Threads, memory and CPU time include the supervisor process, and 60,000 ms
of CPU time per minute equal one core. Each task queue has one task per consumer, a concurrency of four per task, and a pool
of up to eight connections.

| | Consumers | Connections, idle / burst | Threads | Memory, MB | Idle statements per minute | Idle CPU, ms per minute |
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
            "embedded_30": "bothends on the embedded broker",
            "relay_wal": "a relay that streams the write-ahead log",
            "relay_poll": "a relay that polls",
        }.items()
    ),
    "idle": """\
## Idle consumers on Kafka and MQTT

One worker has {consumers} consumers, which have handled one message each and are then idle. The figures include all of the
worker's processes and threads, but not the broker or the database.

| Broker | Processor time, ms per second | Context switches per second |
|---|---|---|
| Kafka | {kafka_cpu_ms:spread} | {kafka_switches} |
| MQTT | {mqtt_cpu_ms:spread} | {mqtt_switches} |

A [longer fetch wait](reference/kafka.md#idle-consumers) makes idle Kafka consumers cheaper, but slows down a single busy
partition. With the default settings, a batch handler reads {hot_per_s:spread} events of 1 kB per second from one of a
topic's four partitions.
""",
    "waiting": """\
## Handlers that wait

One worker is allowed to run {calls} coroutines concurrently. Each coroutine waits {call_s} s for a simulated external call,
and then inserts a row. The bothends handlers use `effects=True`. The table shows the peak values, in {rounds} rounds.

| | Calls in flight | Connections | Threads | Memory, MB |
|---|---|---|---|---|
"""
    + "".join(
        f"| {name} | " + "{X_calls:spread} | {X_connections:spread} | {X_threads:spread} | {X_mb} |\n".replace("X", row)
        for row, name in {"bothends": "bothends", **_PEERS}.items()
    )
    + """
A handler that waits inside its transaction holds a connection, so the `connections` setting limits the throughput of such
handlers. In the next table, {consumers} consumers each receive {messages} messages, whose handlers wait {wait_ms} ms. The
task queues have a concurrency of four per consumer, and hold no transaction while they wait.

| | Events/s |
|---|---|
| bothends, defaults | {budget_default_per_s:spread} |
| bothends, `connections=32` | {budget_32_per_s:spread} |
| bothends, `connections=120` | {budget_120_per_s:spread} |
"""
    + "".join(f"| {name} | {{{row}_per_s:spread}} |\n" for row, name in _PEERS.items()),
    "rolling": """\
## A rolling deployment

A worker has a backlog of {messages} messages whose handlers take {handler_s} s, and runs four of them concurrently. Every
{step_s} s, either a new worker starts or the older worker receives SIGTERM. Each handler records its start in a file, so that
attempts that are rolled back are counted too.

| | Handler calls repeated | Workers started | Seconds until all are done |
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

The table shows the milliseconds from the return of COMMIT until Kafka confirms the event to the relay, at {rate_per_s}
transactions per second, in {rounds} rounds of {seconds} s. If the writer is scheduled late after its COMMIT, the event
appears to be faster than it was. The last column includes the COMMIT, and is therefore an upper bound.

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

The table shows events per second with psycopg and `concurrency=1`, in {rounds} rounds. Each event updates one of {rows} rows.
Events are published at the same time, which can be the bottleneck on RabbitMQ.

The plain loop is a hand-written consumer that uses one transaction per event, including an inbox row. A bothends worker
commits up to {batch_max} events together. The more work a handler does, the smaller the differences become. Four processes
share the cores and wait for each other's row locks, so they can be slower than one process.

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

The table shows the microseconds that a transaction with one INSERT takes, with and without `outbox.add`. Each variant runs
{transactions_each} times on one psycopg connection. For comparison, the transaction takes {bare+trip_us} µs with `select 1`
in place of `add`, and {bare+insert_us} µs with a plain INSERT of the event's row. On a slower disk, COMMIT takes longer, so
`add` accounts for a smaller share.

| | Without `add` | With `add` | With `add`, source `message` |
|---|---|---|---|
| plain | {bare_us} | {add_us} | {message_us} |
| pipelined | {pipelined_bare_us} | {pipelined_add_us} | {pipelined_message_us} |
""",
    "brokers": """\
## Broker adapters compared with plain clients

In each of {rounds} rounds, events are published until all are confirmed, and are then read, without an outbox or a handler.
The plain client transfers the same keys, bodies and headers, without a consumer group or any validation. On PostgreSQL, the
plain client copies the events into one table. On RabbitMQ, it writes directly to the streams, whereas the bothends adapter
publishes through exchanges so that other programs can bind queues. The RabbitMQ server's CPU is then the bottleneck.

| Adapter | Publishing, events/s | Relative to the plain client | Reading, events/s | Relative to the plain client |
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
The real cloud services were not measured. The next table counts the API requests needed to publish and read 1,000 events with
100 keys, against emulators and a stand-in. The idle hour is extrapolated from shorter waits. Pub/Sub has no such figure,
because its emulator ends each wait early.

| Requests | Per 1,000 events | Per idle hour |
|---|---|---|
| SQS with SNS | {sqs_requests} | {sqs_idle_requests} |
| Pub/Sub | {pubsub_requests} | – |
| Service Bus | {servicebus_requests} | {servicebus_idle_requests} |
""",
    "embedded": """\
## SQLite and the embedded broker

With `synchronous=FULL`, `outbox.add` reaches {add_alone_per_s} events/s with one event per transaction, and
{add_together_per_s} events/s with 100. The relay publishes {relay_per_s} events/s, and a worker handles {worker_per_s}
events/s. Each part was measured alone, in {rounds} rounds. When they run together, they share SQLite's single write lock.
""",
    "idempotency": """\
## The inbox in your own code, and requests

A transaction with one INSERT takes {inbox_us/bare_us} times as long with `inbox.add`, which also compares message bodies, and
{by_hand_us/bare_us} times as long with a hand-written table of seen ids. Dropping a duplicate takes {copy_us/bare_us} times
as long as the plain transaction.

`ask` receives its reply over Kafka in {ask_ms:spread} ms, with one request at a time and everything in one process.
""",
    "kill": """\
## Killed processes

A relay and {workers} workers process {rate_per_s} events/s, without standby processes. Each kind of kill in the table is done
{rounds} times, with SIGKILL. Latency is the time from the producer's COMMIT to the handler's statement, for events that were
sent around a kill. If the first row's median is more than a few milliseconds, the machine could barely sustain that rate, and
all rows include the time spent in the backlog.

The pause is the longest time for which a partition made no progress. Most of the pause is Python's startup time, or Kafka's
session timeout in the last row. No event was lost, and {doubled} events took effect twice.

| Killed | Median, ms | p99, ms | Pause, s |
|---|---|---|---|
| nothing (between kills, including catching up) | {calm_p50_ms} | {calm_p99_ms} | – |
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
    "network": """\
## Network failures

Hosts in network namespaces run with default settings, and a router drops their packets without a reset. The pause lasts from
the fault, or from the standby's promotion, until events of all {keys} keys have had their effects, in {rounds} rounds. No event
was lost, doubled or overtaken. A real failover also needs time to detect the fault and promote the standby.

| Fault | Pause, s |
|---|---|
| the primary vanishes, and its name moves to the standby | {failover_s:spread} |
| the primary hangs for {hung_s} s, and then its address moves to the standby | {failover_hung_s:spread} |
| one of two hosts loses its route to Kafka | {route_kafka_s:spread} |
| the same with RabbitMQ | {route_rabbitmq_s:spread} |
| the same with Redis | {route_redis_s:spread} |
| Kafka's name moves to a new address, and the old address is silent | {address_kafka_s:spread} |
| the same with RabbitMQ | {address_rabbitmq_s:spread} |
| the same with Redis | {address_redis_s:spread} |

For {slow_s} s, two hosts reach PostgreSQL with a round trip of {slow_round_trip_ms} ms, and {loss_percent} % of the packets are
lost in each direction. In that time, {slow_leases_moved} leases moved and {slow_connections_cut} connections were cut. The
slowest event took {slow_longest_s} s.
""",
    "rebalance": """\
## Rebalances

A second worker joins or leaves a Kafka consumer group every {every_s} s, {changes} times, at {rate_per_s} events/s. During
these changes, {doubled} events took effect twice. Latency is the time from sending to the handler's COMMIT. The figures
exclude a killed worker's latencies, and the duplicates that it dropped in its last 20 ms.

| The second worker is | Events | Duplicates dropped | Median, ms | p99, ms |
|---|---|---|---|---|
| stopped | {stopped_events} | {stopped_duplicates} | {stopped_p50_ms} | {stopped_p99_ms} |
| killed | {killed_events} | {killed_duplicates} | {killed_p50_ms} | {killed_p99_ms} |
""",
    "failing_key": """\
## One failing key

While one of {keys} keys keeps failing, a worker handles the other keys at {throughput_ratio:spread} times its usual rate, in
{rounds} rounds. At {paced_per_s} events/s, their p99 latency is {p99_ratio:spread} times the usual value. If many keys fail,
the rate falls, because each failure rolls back a batch.
""",
    "urgent": """\
## An urgent task

With {backlog} tasks of {task_ms} ms waiting in its queue, a Django task with a high priority starts {wait_s:spread} s after
the call to `enqueue`, in {rounds} rounds. The project has default settings, one relay and one worker. If long tasks occupy
the worker, the urgent task waits until one of them ends.
""",
    "limits": """\
## Rate and concurrency limits

With `rate="10/s"`, {workers} workers make {calls_per_s} successful calls per second to an API that enforces the same limit
with a sliding window. The API rejects {refused_percent}% of the calls. With `running=3`, the API receives at most
{most_running} concurrent calls, and a killed worker's slot is reused after {slot_free_leases} times the lease duration.

When one tenant has a backlog of {fairness_events} rate-limited events, the other tenants' events behind it are done after
{others_s} s with PostgreSQL as the broker, and after {others_on_kafka_s} s with Kafka. The limited tenant continues at
{tenant_per_s} events/s.

An event costs a worker {none_us} µs of CPU time without a limit, {rate_us} µs with a rate limit that is never reached, and
{tenant_us} µs with `rate`, `running` and `by` together. An event that has to wait in the database costs an additional
transaction.
""",
    "backlog": """\
## A large backlog

A relay publishes a backlog of {waiting} events at {ratio} times its rate for a backlog of {small}, and uses at most
{rss_max_mb} MB of memory. This result comes from a single round. No events are written meanwhile, and the rows are in the
operating system's cache.
""",
    "growth": """\
## Full tables

The outbox and the inbox each contain a million old rows, and a tenth as many dead letters. The tables have been vacuumed.
Compared with empty tables, in {rounds} rounds, an event takes {add_ratio:spread} times as long in `outbox.add`,
{relay_ratio:spread} times as long in the relay, and {handle_ratio:spread} times as long in a worker. Differences below 10%
are noise.
""",
    "keeping": """\
## Keeping and verifying

With [`outbox_keep`](how-to/lost-events.md), relays retain published events, and workers verify that none was lost. The table
shows the rate with this option, relative to the rate without it, in {rounds} rounds. The relay publishes a backlog of
{relayed} events of 200 bytes from PostgreSQL to Kafka, and the worker handles and verifies a backlog.

| | Relative rate with `outbox_keep` |
|---|---|
| `add` | {add_ratio:spread} |
| relay, `poll` | {poll_ratio:spread} |
| relay, `wal` | {wal_ratio:spread} |
| relay, `message` | {message_ratio:spread} |
| worker, an UPDATE each | {worker_ratio:spread} |
| worker, batch handler | {batch_ratio:spread} |

With {kept} retained events, a relay reaches {full_ratio:spread} times its rate with few retained events, and uses {many_mb}
MB of memory instead of {few_mb} MB. A retained event takes {stored_bytes} bytes in the database. Purging is not measured.
""",
    "pinned": """\
## Long transactions

Other transactions hold snapshots for {pinned_s} s, so PostgreSQL cannot remove dead rows. At {rate_per_s} events/s, the
relay's query takes {before_claim_p50_ms} ms before that period and {last_claim_p50_ms} ms at its end. These transactions do
not read the outbox. A long transaction that does read it, such as a database dump, makes the outbox grow until the
transaction ends.
""",
    "dashboard": """\
## Dashboard

With {inbox_rows} inbox rows and {dead_letters} dead letters ({consumers} consumers, {causes} different causes), the dashboard
renders its overview page in {page_ms:spread} ms. Each of the {rounds} requests queried PostgreSQL and Kafka without a cache,
and no worker was running. The first request after startup also opens the connections, and takes {after_start_ms} ms.
""",
    "health": """\
## The health check with a backlog

The table shows what one reading of `bothends health` asks of PostgreSQL for one consumer, with vacuumed tables and no running
worker. It counts the statements, also inside functions, and the blocks that they read from tables and indexes. These
counts do not depend on the machine or its load.

| The messages wait | Statements with {few} | Statements with {many} | Blocks with {few} | Blocks with {many} |
|---|---|---|---|---|
| at the PostgreSQL broker | {broker_few_statements} | {broker_many_statements} | {broker_few_blocks} | {broker_many_blocks} |
| behind a limit | {limit_few_statements} | {limit_many_statements} | {limit_few_blocks} | {limit_many_blocks} |

The broker's backlog is the difference of two offsets. Messages behind a limit are counted, up to {counted_max}.
""",
    "upgrade": """\
## Upgrade

With {inbox_rows} inbox rows, `bothends schema apply` migrates [the first release's
tables](../CHANGELOG.md#upgrade-from-deacb9c) in {postgresql_s:spread} s on PostgreSQL, which is {ratio} times as long as a
`VACUUM FULL` of that inbox. On SQLite, the migration takes {sqlite_s:spread} s. Every process and command checks at startup
that the tables match its version, which takes {check_ms} ms on PostgreSQL.
""",
    "check": """\
## The check

[`bothends check`](how-to/check-your-code.md) finds the bug in a small, unchanged program on PostgreSQL in {celery_s:spread} s
for a Celery task, {django_s:spread} s for a Django view and {fastapi_s:spread} s for a FastAPI route. Checking a plain
function on SQLite takes {sqlite_s:spread} s. These times cover the whole command.
""",
    "scale": """\
## Larger loads

[A billion events a day](explanation/scale.md) estimates a much larger load by calculation and simulation. That load was never
run.
""",
}
