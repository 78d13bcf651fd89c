"""Stores the counters of limits."""
