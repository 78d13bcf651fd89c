# The services of scripts/services for people who have Docker, on the same ports:
#
#     docker compose up -d --wait
#     export BOTHENDS_TEST_POSTGRESQL_URL=postgresql://postgres@127.0.0.1:24315/postgres
#     export BOTHENDS_TEST_POSTGRESQL18_URL=postgresql://postgres@127.0.0.1:24318/postgres
#     export BOTHENDS_TEST_KAFKA_URL=kafka://127.0.0.1:19092
#     export BOTHENDS_TEST_KAFKA_PROXIED_URL=kafka://127.0.0.1:19094
#     export BOTHENDS_TEST_AMQP_URL=amqp://guest:guest@127.0.0.1:25672
#     export BOTHENDS_TEST_REDIS_URL=redis://127.0.0.1:26379
#     export BOTHENDS_TEST_REGISTRY_URL=http://127.0.0.1:28081/apis/ccompat/v7
#
# Everything listens on loopback only and asks for no real password: for tests, not for data.
name: bothends

x-postgresql: &postgresql
  command:
    - postgres
    - -cwal_level=logical
    - -cmax_connections=200
    - -cmax_prepared_transactions=20
    - -cmax_replication_slots=20
    - -cmax_wal_senders=20
    - -cmax_slot_wal_keep_size=8GB
    - -cshared_buffers=256MB
    - -cmax_wal_size=2GB
    - -ctimezone=UTC
  environment:
    POSTGRES_HOST_AUTH_METHOD: trust
    POSTGRES_INITDB_ARGS: --encoding=UTF8 --locale=C.UTF-8
  shm_size: 512mb
  healthcheck:
    test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
    interval: 1s
    timeout: 3s
    retries: 60

services:
  postgresql:
    <<: *postgresql
    image: postgres:15
    ports: ["127.0.0.1:24315:5432"]

  postgresql18:
    <<: *postgresql
    image: postgres:18
    ports: ["127.0.0.1:24318:5432"]

  kafka:
    image: apache/kafka:4.4.0
    ports: ["127.0.0.1:19092:19092", "127.0.0.1:19094:19094"]
    # The same settings as scripts/kafka/server.properties; only the addresses it binds differ.
    environment:
      KAFKA_HEAP_OPTS: -Xms256m -Xmx768m
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_NODE_ID: 1
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:19093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,PROXIED:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_LISTENERS: PLAINTEXT://:19092,PROXIED://:19094,INTERNAL://localhost:19096,CONTROLLER://localhost:19093
      # Who connects to 19094 is sent on to 19095 of the host, where a test's proxy listens.
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://127.0.0.1:19092,PROXIED://127.0.0.1:19095,INTERNAL://localhost:19096
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS: 10
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_TRANSACTION_STATE_LOG_NUM_PARTITIONS: 10
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR: 1
      KAFKA_SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS: 10
      KAFKA_LOG_RETENTION_HOURS: -1
      KAFKA_LOG_SEGMENT_DELETE_DELAY_MS: 1000
    healthcheck:
      test: [CMD, /opt/kafka/bin/kafka-broker-api-versions.sh, --bootstrap-server, "localhost:19092"]
      interval: 3s
      timeout: 15s
      retries: 40

  registry:
    image: apicurio/apicurio-registry-mem:2.6.13.Final
    ports: ["127.0.0.1:28081:8080"]
    healthcheck:
      test: [CMD, curl, --fail, --silent, "http://localhost:8080/health/ready"]
      interval: 3s
      timeout: 15s
      retries: 40

  rabbitmq:
    image: rabbitmq:4-management
    ports: ["127.0.0.1:25672:5672", "127.0.0.1:15672:15672"]
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, -q, check_port_connectivity]
      interval: 3s
      timeout: 15s
      retries: 40

  redis:
    image: redis:7
    command: [redis-server, --appendonly, "yes", --save, "", --maxmemory-policy, noeviction]
    ports: ["127.0.0.1:26379:6379"]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 3s
      timeout: 15s
      retries: 40
