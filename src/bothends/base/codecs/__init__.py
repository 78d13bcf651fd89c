"""Encodes events as bytes and decodes them again."""
