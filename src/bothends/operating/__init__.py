"""Deprecated: holds the old import path ``bothends.operating.embedding``."""
