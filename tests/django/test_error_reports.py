"""Django's error reports show no secret setting of bothends."""

import json

import pytest

from tests.ports import reserved_port

REPORT = """
import json, os, sys
from django.test import RequestFactory
from django.views.debug import ExceptionReporter

def report(view, **form):
    request = RequestFactory().post("/", "&".join(map("=".join, form.items())), "application/x-www-form-urlencoded")
    del form
    request.META.update(os.environ)  # as runserver does
    try:
        view(request)
    except Exception:
        reporter = ExceptionReporter(request, *sys.exc_info(), is_email=True)
    print(json.dumps(reporter.get_traceback_text() + reporter.get_traceback_html()))
"""
VARIABLES = {
    "BOTHENDS_SHOP_BROKER_URL": "redis://:s3cret-redis@127.0.0.1:1",
    "BOTHENDS_BROKER_URL": "kafka://127.0.0.1:1?sasl.password=s3cret-kafka",
    "BOTHENDS_REGISTRY_URL": "http://shop:s3cret-registry@127.0.0.1:1",
    "BOTHENDS_ALERT_WEBHOOK_URL": "http://127.0.0.1:1/hooks/s3cret-hook",
    "BOTHENDS_WEB_TOKENS": "ada:operator:s3cret-token-0123456789",
    "BOTHENDS_DATABASE": "postgresql://shop:s3cret-misspelt@127.0.0.1:1/shop",
    "RABBIT": "amqp://shop:s3cret-rabbit@127.0.0.1:1",
}
OWN_FILTER = """
import re
from django.views.debug import SafeExceptionReporterFilter

class Filter(SafeExceptionReporterFilter):
    hidden_settings = re.compile("IBAN")

    def get_safe_settings(self):
        return super().get_safe_settings() | {"ADDED": "by the project"}
"""


def report_of(project, code, **variables):
    project.write("reports.py", REPORT)
    project.settings('ALLOWED_HOSTS = ["*"]; ROOT_URLCONF = "settings"; urlpatterns = []')
    return json.loads(project.python(f"from reports import report\n{code}", **variables).splitlines()[-1])


def assert_hidden(report):
    assert [line.strip()[:300] for line in report.splitlines() if "s3cret" in line] == []


@pytest.mark.parametrize(
    "settings",
    [
        "",
        pytest.param("DEBUG = True; BOTHENDS = frozendict(BOTHENDS)", marks=pytest.mark.slow),
        pytest.param('BOTHENDS["WRONG"] = 1', marks=pytest.mark.slow),
    ],
)
def test_settings_and_the_environment_show_no_secret(on_sqlite, settings):
    on_sqlite.write("shop/views.py", "def view(request):\n    environ, kept = request.META, 'in' + 'nocent'\n    1 / 0")
    on_sqlite.settings(f'import os; BOTHENDS["BROKER"] = RABBIT_URL = os.environ["RABBIT"]; {settings}')
    on_sqlite.write("script.py", "import django; django.setup()\nimport reports, shop.views; reports.report(shop.views.view)")
    on_sqlite.write("reports.py", REPORT)
    on_sqlite.settings('ALLOWED_HOSTS = ["*"]; ROOT_URLCONF = "settings"; urlpatterns = []')
    report = json.loads(on_sqlite.call("script.py", **VARIABLES))
    assert_hidden(report)
    assert "'BROKER': 'amqp://shop:***@127.0.0.1:1'" in report
    assert "innocent" in report


@pytest.mark.slow
def test_the_projects_own_filter_still_applies(on_sqlite):
    on_sqlite.write("shop/filters.py", OWN_FILTER)
    on_sqlite.settings(f"""
        BOTHENDS["BROKER"], IBAN = {VARIABLES["RABBIT"]!r}, "s3cret-iban"
        DEFAULT_EXCEPTION_REPORTER_FILTER = "shop.filters.Filter"
    """)
    report = report_of(on_sqlite, "report(lambda request: 1 / 0)", **VARIABLES)
    assert_hidden(report)
    assert "ADDED = 'by the project'" in report


@pytest.mark.slow
def test_the_frames_of_bothends_and_of_a_client_library_show_no_password(on_sqlite):
    code = """
from bothends.base.config.resolving import resolve
from bothends.stores import open_store
report(lambda request: open_store(resolve(service).database_url).connect())
"""
    with reserved_port() as port:
        on_sqlite.write("url", f"postgresql://shop:s3cret%2Fpassword@127.0.0.1:{port}/shop")
        report = report_of(on_sqlite, code, BOTHENDS_DATABASE_URL_FILE="url")
    assert "psycopg" in report
    assert_hidden(report)


@pytest.mark.slow
def test_an_idempotent_view_shows_no_sensitive_post_parameter(on_sqlite):
    code = """
from django.views.decorators.debug import sensitive_post_parameters
from bothends.django import views
views.calls.fingerprint = None  # fails while the raw body is in a variable
view = sensitive_post_parameters("card")(views.idempotent(caller=lambda request: "ada", required=False)(print))
report(view, card="s3" + "cret-card")
"""
    report = report_of(on_sqlite, code)
    assert "_fingerprint" in report
    assert_hidden(report)


def test_a_token_in_place_of_the_user_name_is_hidden_without_its_url(monkeypatch):
    from bothends.django import error_reports

    monkeypatch.setattr(error_reports, "_secret_values", lambda: [("broker_url", "mqtt://device-token@127.0.0.1")])
    secrets = error_reports._Secrets()

    assert [secrets.variable(value) for value in ("device-token", "127.0.0.1")] == ["*" * 20, "127.0.0.1"]
