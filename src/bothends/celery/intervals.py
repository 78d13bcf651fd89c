"""The times after which a Celery call counts as lost. Relays and Celery's workers must agree on them."""

LEASE_S = 60.0
"""For how long a call belongs to a worker that has stopped renewing its lease. Workers renew six times as often."""
CHECK_EVERY_S = 15.0
EMPTY_FOR_S = 30.0
"""The time between the two readings that must find a queue empty before its missing calls count as lost."""
