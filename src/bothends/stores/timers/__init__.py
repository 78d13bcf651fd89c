"""Stores named timers, and reads and changes delayed events."""
