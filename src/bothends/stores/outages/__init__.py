"""Stores the circuit breakers of handlers."""
