"""The tables of bothends, for ``manage.py migrate``."""
