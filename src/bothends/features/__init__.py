"""One package for each feature. ``wiring.py`` joins them to the engine and to the status."""
