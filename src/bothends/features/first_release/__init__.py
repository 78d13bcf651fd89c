"""Migrates consumers from the legacy release ``deacb9c``. The engine does not import this package: see ``wiring.py``."""
