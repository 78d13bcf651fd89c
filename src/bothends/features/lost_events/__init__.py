"""Verifies delivery from end to end: keeps published events, finds those that a consumer never received, and resends them (ADR
56).

The engine does not import this package. ``wiring.py`` connects it to relays, workers and ``status``.
"""
