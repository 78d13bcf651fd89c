"""Answers the commands that ``Service.ask`` sends, and lists requests for operators."""
