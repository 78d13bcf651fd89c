"""Compares both ends: keeps published events, finds those that a consumer never got, and sends them again (ADR 56).

The engine does not import this package. ``wiring.py`` joins it to relays, workers and ``status``.
"""
