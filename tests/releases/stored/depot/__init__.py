"""A second application, for what releases store since 0.2.0: kept events, PostgreSQL as the broker, queues and Django's app.

``leaving`` runs with a release's own code and ``taking_over`` with today's, each in a process of its own, because Django's
settings hold for a whole process. ``sites`` lists the installations.
"""
