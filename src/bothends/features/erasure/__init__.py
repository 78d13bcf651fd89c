"""Removes the content of one key from an application's tables and brokers: ``bothends erase`` (ADR 74 and 83).

``procedure.py`` has the steps: ``search.py`` finds the key's rows, records and unhandled messages, ``give_up.py`` discards
those messages, ``removal.py`` erases the content, and ``out_of_reach.py`` reports the copies that remain elsewhere.
"""
