"""Removes the content of one key from all tables of an application: ``bothends erase`` (ADR 74).

``search.py`` finds the key's rows and unhandled messages, ``give_up.py`` discards those messages, ``removal.py`` erases the
content, and ``out_of_reach.py`` reports the copies that remain elsewhere.
"""
