"""Formats and parses times for people and envelopes, and rejects implausible ones."""

from datetime import UTC, datetime, timedelta

TIME_MAX = 10**11
"""The latest Unix time that a record may have, in the year 5138."""
_SET_BACK_S = 366 * 86_400.0


def plausible_time(unix_s: float, now_s: float) -> float:
    """Returns a stored past time if it is plausible, and otherwise 0. It may be up to a year ahead of ``now_s``, since the
    clock may have been set back."""
    return unix_s if 0 <= unix_s <= now_s + _SET_BACK_S else 0.0


def unix_of(text: str) -> float | None:
    """Reads a number of seconds since 1970. Returns None for any other text."""
    try:
        unix_s = float(text)
    except ValueError:
        return None
    return unix_s if 0 <= unix_s <= TIME_MAX else None


def rfc3339(unix_s: float, *, up: bool = False) -> str:
    """Formats a Unix time as RFC 3339 in UTC, rounded down to the millisecond, or up with ``up``."""
    at = datetime.fromtimestamp(unix_s, UTC)
    return (at + timedelta(microseconds=999) if up else at).isoformat(timespec="milliseconds").replace("+00:00", "Z")
