"""Runs the areas of the suite, and remembers what has passed. `make test-all` and its kin call it."""
