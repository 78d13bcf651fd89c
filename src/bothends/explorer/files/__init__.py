"""Stands in for the file system: the checked code changes a scratch folder that lies over the user's files."""
