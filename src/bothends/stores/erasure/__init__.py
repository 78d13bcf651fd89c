"""Finds and removes the content of keys, for ``bothends erase``."""
