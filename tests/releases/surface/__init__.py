"""Records the public surface of each release as ``<commit>.txt``, and compares today's with it."""
