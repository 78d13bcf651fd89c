"""Runs handlers in their transactions. This package starts no threads, so workers, the test kit and the explorer all drive the
same code.

``transactions/`` decides what happens, and yields it as commands. ``running/`` executes those commands on one connection.
"""
