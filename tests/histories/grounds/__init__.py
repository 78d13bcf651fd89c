"""The databases and brokers on which a history can happen."""

from tests.histories.grounds.memory import MemoryLogGround, MemoryQueueGround

IN_MEMORY = ("log", "queues")
"""A fork has a copy of everything on these."""
ON_POSTGRESQL = ("one-database", "three-databases")
GROUNDS = (*IN_MEMORY, *ON_POSTGRESQL)


def class_of(name):
    if name in IN_MEMORY:
        return MemoryLogGround if name == "log" else MemoryQueueGround
    from tests.histories.grounds import postgresql  # it imports so much that each fork would be slower

    return postgresql.OneDatabaseGround if name == "one-database" else postgresql.ThreeDatabasesGround
