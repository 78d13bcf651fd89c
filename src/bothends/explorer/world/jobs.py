"""Makes a scheduled job due at two planned times with a midnight between them, and lets the first run be late or missed."""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from datetime import timedelta

from bothends.core.schedule import JobSchedule
from bothends.explorer.world.boundaries import Fault, FaultPointKind
from bothends.explorer.world.clock import SimulatedClock
from bothends.explorer.world.recorder import FaultInjectingRunRecorder
from bothends.service import Consumer, Service


def job_of(services: Sequence[Service], given: object) -> Consumer | None:
    """Returns the scheduled job of ``services`` whose function is ``given``, or None."""
    jobs = (consumer for service in services for consumer in service.consumers.values() if consumer.schedule is not None)
    return next((job for job in jobs if any(handler.function is given for handler in job.handlers.values())), None)


class SimulatedJobSchedule:
    """Makes scheduled jobs due at their planned times during one simulated run. ``plan`` parks what is due for a job at a given
    time, as a worker would.

    Each run of a job begins ``after_s`` seconds after its planned time.
    """

    def __init__(
        self,
        jobs: Sequence[Consumer],
        recording: FaultInjectingRunRecorder,
        clock: SimulatedClock,
        plan: Callable[[Consumer, int], None],
        after_s: float,
    ) -> None:
        self._recording = recording
        self._clock = clock
        self._plan = plan
        self._after_s = after_s
        times = [
            (time_s, job, place == 0)
            for job in jobs
            if job.schedule is not None
            for place, time_s in enumerate(_around_midnight(job.schedule, int(clock.peek_s())))
        ]
        self._times = deque(sorted(times, key=lambda entry: entry[0]))

    def advance(self) -> bool:
        """Advances the clock to the next planned time of a job, and makes that job due. Returns whether there was such a
        time."""
        if not self._times:
            return False
        time_s, job, is_first = self._times.popleft()
        recording = self._recording
        schedule = job.schedule
        assert schedule is not None
        recording.consumer = job.name
        recording.message = ""
        self._go_to(time_s)
        planned = f"{schedule.local(time_s):%Y-%m-%d %H:%M}"
        if not is_first:
            if job.name not in recording.last_runs:
                recording.last_runs[job.name] = len(recording.boundaries)
                recording.note("passes", f"is due: it is {planned}")
            self._plan(job, time_s)
            return True
        self._plan(job, time_s - 1)  # The first call only records when the job's schedule began.
        fault = recording.arrive(FaultPointKind.DUE, planned)
        if fault is not Fault.MISSED:
            self._plan(job, time_s)
        if fault is Fault.LATE:
            self._go_to(schedule.after(time_s))
        if fault is Fault.MISSED:
            self._times.append((schedule.after(time_s), job, False))  # with missed="all", two runs are due then
        return True

    def _go_to(self, time_s: int) -> None:
        self._clock.forward(time_s + self._after_s - self._clock.peek_s())


def _around_midnight(schedule: JobSchedule, now_s: int) -> tuple[int, int]:
    """Returns two consecutive times of ``schedule`` with a midnight between them: the last one on the first day that has any,
    and the next."""
    first_s = schedule.after(now_s)
    midnight_s = int((schedule.local(first_s).replace(hour=0, minute=0, second=0) + timedelta(days=1)).timestamp())
    last_s = first_s + bisect_left(range(first_s, midnight_s), midnight_s, key=schedule.after)
    return last_s, schedule.after(last_s)
