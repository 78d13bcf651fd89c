"""The package in which ``manage.py`` finds the management commands of bothends."""
