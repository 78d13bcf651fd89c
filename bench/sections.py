"""The words of docs/benchmarks.md for each bench. The full method is in the bench's result.

``{name}`` is the median of a figure, or a setting; ``{name:spread}`` adds the lowest and the highest round.
"""

__all__ = ["AGAINST", "PEERS", "SECTIONS"]


def _by_broker(rows: dict[str, str]) -> str:
    """Returns rows of a table with a column for each broker. ``N`` in a figure's name is the number of processes."""
    return "".join(
        f"| {what} | {count} |"
        + "".join(f" {{{broker}{name.replace('N', count)}:spread}} |" for broker in ("", "rabbitmq_", "redis_")) + "\n"
        for count in "14" for what, name in rows.items())


SECTIONS = {
    "relay": """\
## Relay: PostgreSQL to Kafka

One relay publishes {events} waiting events of {body_bytes} bytes, uncompressed; its start is timed too. The bare client,
confluent-kafka, sends the same records from memory.

| | Events/s | CPU per event, µs |
|---|---|---|
| relay | {relay_per_s:spread} | {relay_cpu_us} |
| bare client | {client_per_s:spread} | {client_cpu_us} |
""",
    "latency": """\
## Latency

Milliseconds from the return of COMMIT to the broker's confirmation, at {rate_per_s} transactions a second. A writer that
wakes late makes its event look faster, so the last column, which includes COMMIT, is the upper bound.

| Source | Median | p99 | Slowest | Median / p99 with COMMIT |
|---|---|---|---|---|
""" + "".join(
        "| `X` | {X_p50_ms} | {X_p99_ms} | {X_max_ms} | {X_with_commit_p50_ms} / {X_with_commit_p99_ms} |\n".replace("X", one)
        for one in ("poll", "wal", "message")
    ),
    "worker": """\
## Worker

Each event updates one of {rows} rows, and publishing runs at the same time. *Plain loop* is a hand-written consumer with one
transaction per event, inbox row included. The next three rows are workers with `concurrency=1`, which commit up to {batch_max}
events together. The more a handler does per event, the smaller these differences. Four processes wait for each other's row
locks and share the same cores, so they can be slower than one.

| Events/s | Processes | Kafka | RabbitMQ | Redis |
|---|---|---|---|---|
""" + _by_broker({
        "plain loop": "one_by_one_N_per_s", "ordinary handler": "worker_N_per_s",
        "`pipeline=True`": "worker_pipeline_N_per_s", "batch handler": "worker_batch_N_per_s", "broker alone": "read_N_per_s",
    }) + """
*Broker alone* publishes, polls and acknowledges, without decoding or handling. It includes the Python producer and consumer.
The next table gives its time as a percentage of the batch handler's time.

| Percent | Processes | Kafka | RabbitMQ | Redis |
|---|---|---|---|---|
""" + _by_broker({"broker's share": "broker_N_percent"}),
    "enqueue": """\
## The cost of `add`

Microseconds for a transaction with one INSERT, on one psycopg connection. With `select 1` in place of `add` it takes
{bare+trip_us}, and with a bare INSERT of the event's row {bare+insert_us}.
On a slower disk COMMIT takes longer, and the share of `add` shrinks.

| | Without `add` | With `add` | With `add`, source `message` |
|---|---|---|---|
| plain | {bare_us} | {add_us} | {message_us} |
| pipelined | {pipelined_bare_us} | {pipelined_add_us} | {pipelined_message_us} |
""",
    "failing_key": """\
## One failing key

While one key of {keys} keeps failing, a worker handles {failing_per_s:spread} events/s of the others, against
{healthy_per_s:spread} without it. At {paced_per_s} events/s, p99 is {failing_p99_ms} ms against {healthy_p99_ms}. If many keys
fail, the rate falls: each failure rolls back a batch.
""",
    "backlog": """\
## A large backlog

A relay publishes {waiting} waiting events at {large_per_s:spread} a second, within {rss_max_mb} MB of memory. With {small}
waiting it reaches {small_per_s:spread}. Nothing is written meanwhile, and the rows come from the kernel's cache.
""",
    "growth": """\
## Full tables

Microseconds per event, when outbox and inbox hold old rows and a tenth as many dead letters. The tables were vacuumed.
Differences below 10 % are noise.

| Old rows | `add` | Relay | Worker |
|---|---|---|---|
| 0 | {add_0_us:spread} | {relay_0_us:spread} | {handle_0_us:spread} |
| 100,000 | {add_100000_us:spread} | {relay_100000_us:spread} | {handle_100000_us:spread} |
| 1,000,000 | {add_1000000_us:spread} | {relay_1000000_us:spread} | {handle_1000000_us:spread} |
""",
    "pinned": """\
## Long transactions

Readers hold snapshots for {pinned_s} s, so PostgreSQL cannot remove dead rows. At {rate_per_s} events/s, the relay's query
(*claim* in the plot) takes {before_claim_p50_ms} ms before and {last_claim_p50_ms} ms at the end. These readers leave the
outbox alone. One that reads it, such as a dump, makes it grow until that reader ends.
""",
    "kill": """\
## Killed processes

A relay and {workers} workers, without standby processes, get SIGKILL at {rate_per_s} events/s. Latency runs from the
producer's COMMIT to the handler's statement, for events sent around a kill. A pause is the longest time that a partition
stood still. Most of it is Python starting, or in the last row Kafka's session timeout. A lost event fails the run.

| Killed | Median, ms | p99, ms | Pause, s |
|---|---|---|---|
| between kills | {calm_p50_ms} | {calm_p99_ms} | – |
""" + "".join(
        f"| {what} | {{{name}_p50_ms}} | {{{name}_p99_ms}} | {{{name}_gap_s:spread}} |\n" for name, what in {
            "relay": "relay", "worker": "worker", "both": "both", "relay_supervisor": "relay's supervisor",
            "worker_supervisor": "worker's supervisor", "member_left": "worker, not restarted",
        }.items()
    ),
    "rebalance": """\
## Rebalances

A second worker joins or leaves every {every_s} s, {changes} times, at {rate_per_s} events/s. The figures lack a killed
worker's latencies, and the copies of its last 20 ms.

| It is | Events | Copies dropped | Median, ms | p99, ms |
|---|---|---|---|---|
| stopped | {stopped_events} | {stopped_duplicates} | {stopped_p50_ms} | {stopped_p99_ms} |
| killed | {killed_events} | {killed_duplicates} | {killed_p50_ms} | {killed_p99_ms} |
""",
    "idempotency": """\
## The inbox in your own code, and requests

A transaction with one INSERT takes {bare_us} µs. With a hand-written table of seen ids it takes {by_hand_us} µs, and with
`inbox.add`, which also compares bodies, {inbox_us} µs. A copy is dropped in {copy_us} µs. `ask` gets its answer over Kafka in
{ask_ms:spread} ms, with one request at a time and everything in one process.
""",
    "embedded": """\
## SQLite and the embedded broker

With `synchronous=FULL`, `add` reaches {add_alone_per_s} events/s, or {add_together_per_s} in transactions of 100. The relay
publishes {relay_per_s} and a worker handles {worker_per_s}. Each ran alone; together they share SQLite's single writer.
""",
    "dashboard": """\
## Dashboard

With {inbox_rows} inbox rows and {dead_letters} dead letters ({consumers} consumers, {causes} causes), the server makes the
first page in {page_ms:spread} ms. Each request asked PostgreSQL and Kafka anew; no worker ran. The first request after a
start also connects, and takes {after_start_ms} ms.
""",
    "upgrade": """\
## Upgrade

With {inbox_rows} inbox rows, `schema apply` carries over [the first release's tables](how-to/upgrade.md#from-deacb9c) in
{postgresql_s:spread} s on PostgreSQL, where `VACUUM FULL` of that inbox takes {rewrite_s:spread} s. On SQLite it takes
{sqlite_s:spread} s. Checking that the tables fit, as each start and command does, takes {check_ms} ms on PostgreSQL.
""",
    "brokers": """\
## Adapters beside their bare clients

Events are published until all are confirmed, and then read. The bare client moves the same keys, bodies and headers, without
a group or any check; on RabbitMQ it writes straight to the streams. The adapter goes through the topic's exchanges, so that
other programs can bind queues to them, and there the server's processor time is the limit.

| Events/s | Publishing | Bare client | Reading | Bare client |
|---|---|---|---|---|
""" + "".join(
        f"| {title} |" + "".join(
            f" {{{name}_{step}_{side}_per_s:spread}} |" for step in ("publish", "read") for side in ("adapter", "bare")) + "\n"
        for name, title in (("kafka", "Kafka"), ("redis", "Redis"), ("rabbitmq", "RabbitMQ"), ("mqtt", "MQTT"))
    ) + """
The clouds were not tried. Their requests are counted against emulators and a stand-in, for publishing and reading 1,000 events
with 100 keys. An idle hour is calculated from shorter waits. Pub/Sub's emulator ends each wait early, so it has no such figure.

| Requests | Per 1,000 events | Per idle hour |
|---|---|---|
| SQS with SNS | {sqs_requests} | {sqs_idle_requests} |
| Pub/Sub | {pubsub_requests} | – |
| Service Bus | {servicebus_requests} | {servicebus_idle_requests} |
""",
    "scale": """\
## Larger loads

[A thousand million events a day](explanation/scale.md) is calculated and simulated; that load was never run.
""",
}

AGAINST = """\
The last table compares this version with commit COMMIT, measured in the same run (`ARGS="--against COMMIT"`).
Each kind of handler is compared with the same kind there.

| Times as fast as before | Processes | Kafka | RabbitMQ | Redis |
|---|---|---|---|---|
""" + _by_broker({"ordinary handler": "gain_N", "`pipeline=True`": "gain_pipeline_N", "batch handler": "gain_batch_N"})

PEERS = """\
## Other relays in detail

Each relay is one process, with the settings that were fastest here. Bodies have {body_bytes} bytes, over {keys} keys.
*Live* is the rate while writers commit as fast as they can (*written*), with a fresh relay and a warm one. A JVM that has
run for an hour would be faster. CPU is in seconds per million events; that of the servers includes their other work.
"""
