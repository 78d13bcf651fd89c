"""Runs handlers in their transactions. It has no threads: workers, the test kit and the explorer all drive the same code.

``transactions/`` decides what happens, and yields it as commands. ``running/`` carries those out on one connection.
"""
