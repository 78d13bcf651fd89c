"""Simulates the file system: the checked code changes copies in a scratch folder that overlays the user's files."""
