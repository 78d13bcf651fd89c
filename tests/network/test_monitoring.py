"""The dashboard and the metrics server keep connections open between requests, and a failover resets none of them."""

import json
import re

import pytest

pytestmark = [pytest.mark.namespaces, pytest.mark.needs("postgresql"), pytest.mark.slow]

DASHBOARD_PORT, METRICS_PORT = 8642, 9466
SECRET = "not-a-secret-" * 3


def test_the_dashboard_and_the_metrics_show_the_new_primary(deployment):
    deployment.add_standby()
    monitor = deployment.host("monitor")
    deployment.start(monitor, "bothends", "web", "--port", DASHBOARD_PORT, BOTHENDS_WEB_TOKENS=f"anna:viewer:{SECRET}")
    deployment.start(monitor, "bothends", "metrics", "--port", METRICS_PORT)

    def pending():
        code, status = deployment.get(monitor, DASHBOARD_PORT, "/api/status", "--oauth2-bearer", SECRET)
        _, metrics = deployment.get(monitor, METRICS_PORT, "/metrics")
        shown = [outbox.get("waiting") for outbox in json.loads(status)["outboxes"]] if code == 200 else []
        return shown + [float(value) for value in re.findall(r"(?m)^bothends_outbox_pending\{.*\} (.+)", metrics)]

    deployment.place()
    deployment.until(lambda: pending() == [1, 1])

    deployment.fail_over()
    deployment.place()
    deployment.until(lambda: pending() == [2, 2])

    deployment.run("app")
    assert deployment.harm() == {}
