"""Settings and options as people type them and as editors save them."""

import codecs
from datetime import UTC, datetime

import pytest

from bothends import Service
from bothends.admin.causes import until_of
from bothends.base.config.resolving import resolve
from bothends.errors import Blame, ConfigError, PublishError
from bothends.service.application import load

DURATIONS = {"90s": 90, "30m": 1800, "30 min": 1800, "0.5h": 1800, "1500ms": 1.5, "2d": 172_800, " 12h\n": 43_200}


def settings():
    return resolve(Service("order-desk"))


@pytest.mark.parametrize(("name", "head"), [("bothends.toml", ""), ("pyproject.toml", "[tool.bothends]\r\n")])
def test_toml_may_begin_with_a_byte_order_mark(project, name, head):
    (project / "bothends.toml").unlink()
    (project / name).write_text(f"{head}lease_s = 5\r\n", "utf-8-sig")
    assert settings().lease_s == 5
    (project / name).write_text(f"{head}lease_s = 5\r\n", "utf-16")
    with pytest.raises(ConfigError, match="save it as UTF-8"):
        settings()


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be"])
def test_the_file_of_a_variable_is_refused_in_utf_16(project, monkeypatch, encoding):
    (project / "prefix").write_text("staging-", encoding)
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX_FILE", "prefix")
    with pytest.raises(ConfigError, match=r"BOTHENDS_GROUP_PREFIX_FILE: prefix:1: this is not UTF-8.*; save it as UTF-8"):
        settings()


def test_init_does_not_append_to_a_project_file_in_utf_16(bothends, project):
    (project / "new").mkdir()
    (project / "new/pyproject.toml").write_bytes(content := "[project]\n".encode("utf-16-le"))
    bothends("init", "new", status=2)
    assert "save it as UTF-8" in bothends.err
    assert (project / "new/pyproject.toml").read_bytes() == content


def test_the_file_of_a_variable_may_begin_with_a_byte_order_mark(project, monkeypatch):
    (project / "url").write_bytes(codecs.BOM_UTF8 + b"postgresql://db/shop\r\n")
    monkeypatch.setenv("BOTHENDS_DATABASE_URL_FILE", "url\n")
    assert settings().database_url == "postgresql://db/shop"


@pytest.mark.parametrize("form", ["{} ", "{}\r\n", " {}"])
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("database_url", "sqlite:///shop.db"),
        ("database_url", "postgresql://db/shop"),
        ("broker_url", "embedded:///events.db"),
        ("broker_url", "kafka://a:9092"),
        ("registry_url", "http://a:8081"),
        ("alert_webhook_url", "http://a/hook"),
        ("metrics_host", "localhost"),
        ("relay_source", "poll"),
    ],
)
def test_white_space_around_a_value_is_dropped(project, monkeypatch, form, name, value):
    monkeypatch.setenv(f"BOTHENDS_{name.upper()}", form.format(value))
    assert getattr(settings(), name) == value


def test_a_file_whose_name_ends_with_a_space_is_not_left_behind(bothends, project, monkeypatch):
    bothends("schema", "apply")
    (project / "shop.db").rename(project / "shop.db ")
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", "sqlite:///shop.db ")
    bothends("schema", "status")
    assert not (project / "shop.db").exists()
    (project / "shop.db").touch()
    bothends("schema", "status", status=2)
    assert "both 'shop.db ' and 'shop.db' exist" in bothends.err


@pytest.mark.parametrize("table", ["tool.bothends", "tool.bothends.order-desk", "order_desk", "Order-Desk"])
def test_a_table_by_which_a_service_would_lose_its_prefix_is_refused(project, monkeypatch, table):
    (project / "bothends.toml").write_text(f'[{table}]\ngroup_prefix = "staging-"\n')
    with pytest.raises(ConfigError, match=rf"\[{table}\] in bothends.toml matches no service.*order-desk"):
        settings()
    monkeypatch.setenv("BOTHENDS_GROUP_PREFIX", "staging-")
    assert settings().group_prefix == "staging-"


@pytest.mark.parametrize("table", ["inventory.notes", "tool.bothends", "Inventory"])
def test_other_tables_that_earlier_releases_ignored_are_only_reported(bothends, project, table):
    with (project / "bothends.toml").open("a") as file:
        file.write(f"[{table}]\nlease_s = 5\n")
    assert bothends.json("config")["unknown_variables"] == [f"[{table}] in bothends.toml"]


@pytest.mark.slow
def test_a_table_that_may_be_another_applications_is_reported(bothends, project, caplog):
    with (project / "bothends.toml").open("a") as file:
        file.write('[inventory]\nlease_s = 5\n[invetory]\ngroup_prefix = "staging-"\n')
    bothends("schema", "apply")
    assert bothends.json("config")["unknown_variables"] == ["[invetory] in bothends.toml"]
    assert "[invetory] in bothends.toml has no effect" in bothends("doctor", status=1)
    assert load("shop").check(service=None, relays=True, workers=True, consumers=[])
    assert [r.table for r in caplog.records if getattr(r, "event", "") == "settings_unused"] == ["[invetory] in bothends.toml"]


def test_a_broker_that_denies_is_not_said_to_be_down(bothends, monkeypatch):
    def denied(*_):
        raise PublishError("denied: no right to read", blame=Blame.BROKER, reason="denied")

    monkeypatch.setattr("bothends.cli.trace.console", denied)
    bothends("trace", "m1", status=1)
    assert "grants that user this permission" in bothends.err


def test_a_log_level_is_read_in_any_case(project, monkeypatch):
    monkeypatch.setenv("BOTHENDS_LOG_LEVEL", "INFO")
    monkeypatch.setenv("BOTHENDS_LOG_FORMAT", "Json")
    assert (settings().log_level, settings().log_format) == ("info", "json")


@pytest.mark.parametrize(("text", "seconds"), DURATIONS.items())
def test_a_duration_means_the_same_everywhere(bothends, monkeypatch, text, seconds):
    before, until, after = datetime.now(UTC), until_of(text), datetime.now(UTC)
    assert (until - after).total_seconds() <= seconds <= (until - before).total_seconds()
    assert bothends.json("plan", "--rate", "2", "--outage", text)["backlog"] == 2 * seconds
    monkeypatch.setenv("BOTHENDS_ALERT_DEAD_AGE_S", text)
    assert settings().alert_dead_age_s == seconds


@pytest.mark.slow
def test_a_number_alone_keeps_the_unit_of_its_place(bothends, shelf, monkeypatch):
    shelf.letter(age_s=5 * 3600)
    found = [len(bothends.json("dead", "list", "--older-than", age)) for age in ("3600", "4h", "1e5", "2d")]
    assert found == [1, 1, 0, 0]
    assert until_of("20270131") == datetime(2027, 1, 31, tzinfo=UTC)
    for text in ("30", "30d", "720h"):
        monkeypatch.setenv("BOTHENDS_HISTORY_KEEP_DAYS", text)
        assert settings().history_keep_days == 30


@pytest.mark.parametrize(
    ("name", "text"), [("lease_s", "2m"), ("lease_s", "1M"), ("history_keep_days", "36h"), ("spares", "1s")]
)
def test_a_duration_that_does_not_fit_its_setting_is_refused(project, monkeypatch, name, text):
    monkeypatch.setenv(f"BOTHENDS_{name.upper()}", text)
    with pytest.raises(ConfigError, match=f"{name} must be"):
        settings()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("dead list --older-than soon", "is not a duration"),
        ("dead list --older-than nan", "not in the range"),
        ("dead redrive 1 --wait-timeout 2d", "from 1 to 86400 seconds"),
        ("dead hold aa --until 999999999d --reason x", "cannot end at"),
    ],
)
def test_a_duration_that_does_not_fit_its_option_is_refused(bothends, line, said):
    bothends(*line.split(), status=2)
    assert said in bothends.err
