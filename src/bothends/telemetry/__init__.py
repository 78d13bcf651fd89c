"""Logs, metrics, traces and Sentry reports of the relays, workers and commands."""
