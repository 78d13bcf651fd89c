"""Implements the operator commands. The command line only parses arguments and displays the results."""
