"""Carries out commands on a connection, and calls handlers there."""
