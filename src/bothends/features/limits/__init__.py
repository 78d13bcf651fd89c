"""Limits on how often and how many at once handlers run. ``core/limits.py`` declares ``Limit``."""
