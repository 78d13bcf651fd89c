"""A search over histories: lists of legal steps, after which no effect may be doubled and no loss hidden.

``steps/`` has what can happen, and ``grounds/`` the databases and brokers on which it does. ``world.py`` runs the application
there. ``oracle.py`` judges it, and accepts only the ``excuses.py``. ``search.py`` tries histories, ``shrinking.py`` cuts them.
"""
