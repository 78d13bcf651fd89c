"""Judges the runs of an exploration, finds the causes of differences, and reports them."""
