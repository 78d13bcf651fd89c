"""Runs code that no worker runs: the user's own consumer loops and functions."""
