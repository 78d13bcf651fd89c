"""Histories that switch the product's features on in pairs, and check the promise of each beside all others.

They use the clock, scheduler and processes of the other histories. A tick is one second here, since most of these promises are
about who waits for how long. ``plans.py`` draws a history, ``world.py`` plays it, and ``promises.py`` judges it.
"""
