"""Explores on SQLite, in memory or in a file that is overwritten."""
