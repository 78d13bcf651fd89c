"""The simulated world of an exploration: its processes, clock, broker and memory, and the recording of a run."""
