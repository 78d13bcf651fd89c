"""Reads events from PostgreSQL's write-ahead log instead of the outbox table."""
