"""Saga support outside the engine: fires deadlines, explores a saga's reachable states, and implements the operator
commands."""
