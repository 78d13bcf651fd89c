"""Decides what happens to messages, as generators of commands without I/O."""
