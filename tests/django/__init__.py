"""Tests of bothends.django. Django runs only in child processes."""
