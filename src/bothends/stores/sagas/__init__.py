"""Stores the instances of sagas."""
