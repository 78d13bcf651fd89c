"""The application of the command line's tests, in real processes."""

from tests.cli.test_processes import project

__all__ = ["project"]
