"""Carries over the consumers of the release ``deacb9c``. The engine does not import this package: see ``wiring.py``."""
