"""The databases and brokers on which a history can happen."""

from tests.histories.grounds.memory import MemoryLogGround, MemoryQueueGround

GROUNDS = {"log": MemoryLogGround, "queues": MemoryQueueGround}
