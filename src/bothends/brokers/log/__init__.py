"""Provides the broker, publisher and group member classes that all brokers with a partitioned log share.

A new adapter chooses its base class by what its server stores:

- records and consumer groups: ``LogBroker``, with a ``Log`` (the embedded and the memory broker).
- records only: ``RecordsBroker``, with a ``Records`` (PostgreSQL, Redis and RabbitMQ).
- a client library that does all of it: none; the adapter implements ``contract.Broker`` itself (Kafka).
"""
