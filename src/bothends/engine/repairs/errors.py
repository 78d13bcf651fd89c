"""Defines the errors that operator commands raise."""

from bothends.errors import Blame, BothendsError


class OperatorTargetNotFound(BothendsError):
    """The object that the operator names does not exist."""


class OperatorCommandRefused(BothendsError):
    """An operator command was refused because it would break a guarantee. The message says what to do instead."""


class TooSlow(BothendsError):
    """The database did not answer within the time limit, so the statement was cancelled."""

    blame = Blame.DATABASE
