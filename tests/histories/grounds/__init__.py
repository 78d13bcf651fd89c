"""The databases and brokers on which a history can happen."""

from tests.histories.grounds.memory import MemoryLogGround, MemoryQueueGround
from tests.histories.grounds.postgresql import OneDatabaseGround, ThreeDatabasesGround

GROUNDS = {
    "log": MemoryLogGround,
    "queues": MemoryQueueGround,
    "one-database": OneDatabaseGround,
    "three-databases": ThreeDatabasesGround,
}
