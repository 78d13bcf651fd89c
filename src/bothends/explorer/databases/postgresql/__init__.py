"""Explores on PostgreSQL, in a scratch database on the service's own server."""
