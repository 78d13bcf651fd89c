"""Declares the settings, resolves their values from flags, environment variables, files and code, and parses those that are
URLs."""
