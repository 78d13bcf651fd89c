"""Reports the unavailable external systems for which a consumer's handlers wait."""

from bothends.admin.hooks import StatusHooks
from bothends.admin.status_types import ConsumerStatus
from bothends.stores.outages.outage_rows import BLIP_S, OutageStatus
from bothends.stores.troubles import HealthProblem
from bothends.telemetry.metrics import Series


def describe_outage(outage: OutageStatus, *, with_values: bool = False) -> str:
    """Describes an outage in one sentence: which handler waits for which system, and for how long. The values of ``by`` come
    from messages, so they are only named ``with_values``."""
    values = ", ".join(map(repr, outage["values"])) if with_values else "some values of by="
    for_values = f" (for {values})" if outage["values"] else ""
    began = f"{outage['name']}{for_values} has waited {outage['age_s']:,.0f} s for {outage['system']!r}"
    if outage["state"] == "resuming":
        return f"{began}, which is responding again; the waiting messages are released gradually"
    if outage["next_try_s"] == 0:
        return f"{began}, which is unavailable; a probe is running, or is waiting for a worker"
    return f"{began}, which is unavailable; the next probe is in {outage['next_try_s']:,.0f} s"


class OutageStatusHooks(StatusHooks):
    def problems(self, consumer: ConsumerStatus) -> list[HealthProblem]:
        """Returns a problem for each outage for which the consumer's messages wait. A circuit can stay open after its messages
        were withdrawn, dropped or cancelled; it is not reported then."""
        name = consumer["consumer"]
        problems = []
        for outage in consumer["outages"] if consumer["parked"] or consumer["waiting"] else ():
            if outage["state"] != "retrying" or outage["age_s"] >= BLIP_S:
                fix = "check whether that system is up; the error is in the workers' log, and "
                fix += f"`bothends keys list --consumer {name}` shows what is waiting"
                fix += f". `bothends consumers resume {name}` retries immediately" if outage["state"] == "probing" else ""
                what, parts = describe_outage(outage), (outage["system"],)
                problems.append(HealthProblem("system_unavailable", what, fix, outage["age_s"], parts=parts))
        return problems

    def gauges(self, consumer: ConsumerStatus) -> dict[Series, float]:
        return {
            ("outage_age_seconds", consumer["consumer"], outage["name"], outage["system"]): outage["age_s"]
            for outage in consumer["outages"]
        }
