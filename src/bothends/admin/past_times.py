"""Parses the times that operators give to ``--since`` and ``--until``."""

from datetime import datetime

from bothends.base.config.settings import seconds_of
from bothends.errors import ConfigError


def parse_past_time(text: str | None, now_s: float) -> float | None:
    """Returns the Unix time for a time with its zone, or for a duration before ``now_s``. Raises ConfigError for other text."""
    if text is None:
        return None
    if (ago_s := seconds_of(text)) is not None:
        return now_s - ago_s
    try:
        at = datetime.fromisoformat(text.strip())
    except ValueError:
        at = None
    if at is None or at.tzinfo is None:
        raise ConfigError(
            f"{text[:100]!r} is not a valid time; write a time with its zone, such as 2026-03-01T12:00:00Z, or a duration "
            "such as 2h"
        )
    return at.timestamp()
