"""Describes everything that a program can use of bothends, and compares that surface with ``snapshot.txt``."""
