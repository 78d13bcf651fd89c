"""Computes the planned times of a job. All times are whole Unix seconds."""

from __future__ import annotations

from bisect import bisect_right
from copy import copy
from datetime import UTC, datetime, timedelta
from typing import Literal
from zoneinfo import ZoneInfo

from bothends.errors import ConfigError, MissingExtra

LATE_S = 60
"""Seconds after its planned time from which a run that has not begun is late."""
_SECOND = timedelta(seconds=1)


class JobSchedule:
    """Computes when the periodic job ``name`` runs. See ``Service.job`` for the parameters. Raises ConfigError for invalid
    ones."""

    def __init__(
        self,
        name: str,
        *,
        every: timedelta | None,
        cron: str | None,
        timezone: str,
        missed: Literal["latest", "all", "skip"],
    ) -> None:
        if (every is None) == (cron is None) or (cron is None and timezone != "UTC"):
            raise ConfigError(f"job {name}: give either every=, or cron= with its timezone=")
        if not isinstance(every, timedelta | None):
            raise ConfigError(f"job {name}: every={every!r} has no unit; give a timedelta, such as timedelta(minutes=5)")
        if every is not None and (every % _SECOND or not _SECOND <= every <= timedelta(days=366)):
            raise ConfigError(f"job {name}: every= takes whole seconds, from one second to 366 days, not {every}")
        if cron is not None and len(cron.split()) != 5:
            raise ConfigError(f"job {name}: cron= takes minute, hour, day, month and weekday, as in '30 2 * * *'")
        if missed not in ("latest", "all", "skip"):
            raise ConfigError(f"job {name}: missed= must be 'latest', 'all' or 'skip', not {missed!r}")
        try:
            self._zone = UTC if timezone == "UTC" else ZoneInfo(timezone)
        except (KeyError, TypeError, ValueError, OSError) as error:
            raise ConfigError(
                f"job {name}: unknown timezone {timezone!r}; give a name like 'Europe/Madrid', or install tzdata"
            ) from error
        self._name = name
        self._cron = cron
        self._missed = missed
        self._every_s = (every or _SECOND) // _SECOND
        self.text = f"every {every}" if cron is None else f"{cron} {timezone}"
        self.key = f"every {self._every_s}" if cron is None else f"{timezone} {' '.join(cron.split())}"
        """Identifies this schedule in the database. Later releases parse it."""
        self._earlier: JobSchedule | None = None
        self._since_s = 0
        self.after(0)  # checks the expression

    def replacing(self, key: str | None, since_s: int) -> JobSchedule:
        """Returns a schedule that follows the previous schedule, identified by ``key``, up to ``since_s``, and this schedule
        after that. It has no earlier times if ``key`` is None, or needs a package or time zone that is no longer installed."""
        joined = copy(self)
        joined._since_s = since_s
        if key is not None:
            first, _, rest = key.partition(" ")
            every, cron, timezone = (int(rest) * _SECOND, None, "UTC") if first == "every" else (None, rest, first)
            try:
                joined._earlier = JobSchedule(self._name, every=every, cron=cron, timezone=timezone, missed=self._missed)
            except ConfigError, MissingExtra:
                joined._earlier = None
        return joined

    def local(self, time_s: int) -> datetime:
        """Converts a Unix time to a datetime in the job's time zone."""
        return datetime.fromtimestamp(time_s, self._zone)

    def after(self, time_s: int) -> int:
        """Returns the first planned time after ``time_s``."""
        if time_s < self._since_s:
            if self._earlier is not None and (earlier_s := self._earlier.after(time_s)) <= self._since_s:
                return earlier_s
            time_s = self._since_s
        return self._own_after(time_s)

    def _own_after(self, time_s: int) -> int:
        if self._cron is None:
            return (time_s // self._every_s + 1) * self._every_s
        try:
            from cronsim import CronSim, CronSimError
        except ImportError as error:
            raise MissingExtra("job(cron=...)", "cron") from error
        # When daylight saving time ends and an hour repeats, the first time that CronSim yields can lie in the past.
        try:
            planned_times = CronSim(self._cron, self.local(time_s))
            return next(int(planned.timestamp()) for planned in planned_times if planned.timestamp() > time_s)
        except (CronSimError, StopIteration) as error:
            raise ConfigError(f"job {self._name}: invalid cron={self._cron!r}: {str(error) or 'it is never due'}") from error

    def due(self, last_s: int, now_s: int) -> int | None:
        """Returns which planned time after ``last_s`` the job should run now, by its policy for missed runs, or None if none is
        due.

        With ``missed="all"``, a replaced schedule is caught up at most once in each period of this schedule, so that going back
        from a frequent trial schedule does not run the job hundreds of times.
        """
        if (first_s := self.after(last_s)) > now_s:
            return None
        until_s = now_s
        if self._missed == "all":
            if first_s > self._since_s:
                return first_s
            until_s = min(self._own_after(first_s - 1), self._since_s, now_s)
        latest_s = first_s + bisect_right(range(first_s, until_s), until_s, key=self.after)
        return None if self._missed == "skip" and now_s - latest_s > LATE_S else latest_s
