"""Provides the broker, publisher and subscription classes that all brokers with queues, and no log, share.

A new adapter subclasses ``QueueBroker`` and implements ``Server``. If the broker answers requests (SQS, Pub/Sub), its
reader is a ``LeasedQueueReader`` around a ``Queue``. If messages belong to a connection (MQTT), the adapter
implements ``Reader`` itself.
"""
