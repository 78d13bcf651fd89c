"""Stores the id of a vhost at the server, since each node of a cluster reports its own name unless ``cluster_name`` is set.

The id is the name that the first node reported, which is what earlier releases have recorded in the databases. They may have
reached other nodes too, so a marker exchange is declared for each other node's name. All these objects' names begin with the
prefix of the consumer groups, on which a user that only publishes may lack permissions. For such a user the id is the name of
the node.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from contextlib import AbstractContextManager

from bothends.brokers.notes import identity_in
from bothends.brokers.rabbitmq.connection import RabbitConnection
from bothends.brokers.rabbitmq.topics import RabbitMetadataStore, unless_denied

GROUP = "bothends-group."
_NOTE = f"{GROUP}.broker"


def identity_of(
    connection: RabbitConnection, virtual_host: str, patiently: Callable[[], AbstractContextManager[RabbitConnection]]
) -> str:
    """Returns the vhost's stored id, and stores it first if there is none. Also declares a marker for the connected node's
    name, if that differs. ``patiently`` opens a connection with a long timeout for writing the id."""
    identity = node_identity = f"{connection.cluster_name}/{virtual_host}"
    with unless_denied():
        if (note := RabbitMetadataStore(connection).read(_NOTE)) is None:
            with patiently() as other:
                note = RabbitMetadataStore(other).settle(_NOTE, node_identity.encode())
        identity = identity_in(note)
        if node_identity != identity:
            with RabbitMetadataStore(connection).asking(_NOTE) as ask:
                ask("exchange_declare", _mark(identity, node_identity), "fanout", durable=True, internal=True)
    return identity


def has_had(connection: RabbitConnection, identity: str, earlier: str) -> bool:
    """Returns whether ``earlier`` is the name of a node through which ``identity`` was read."""
    marked = False
    with unless_denied():
        marked = RabbitMetadataStore(connection).exists(_mark(identity, earlier), "exchange_declare")
    return marked


def _mark(identity: str, name: str) -> str:
    """Returns the name of the exchange that marks the node ``name`` as part of the broker ``identity``. It depends on the id,
    so that another cluster that imports these definitions does not pass for this one."""
    return f"{_NOTE}.{hashlib.sha256(repr((identity, name)).encode()).hexdigest()[:32]}"
