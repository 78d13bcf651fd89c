"""Moves events: ``relay`` publishes them, ``worker`` receives them, and ``handling`` runs their handlers.

The engine imports no feature. Features join it through the hooks of each package, in ``features/wiring.py``.
"""
