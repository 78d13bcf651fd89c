"""Reads and writes the tables of Celery calls and Celery workers."""
