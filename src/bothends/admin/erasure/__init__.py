"""Removes the content of one key from all tables of an application: ``bothends erase`` (ADR 74).

``search.py`` finds the rows and what is unhandled, ``give_up.py`` gives that up, ``removal.py`` erases, and ``out_of_reach.py``
says what stays elsewhere.
"""
