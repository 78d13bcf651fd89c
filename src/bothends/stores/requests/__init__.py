"""Stores requests in the database of their caller, and replies in that of their receiver."""
