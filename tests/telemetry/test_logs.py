"""Log lines: one per fact, parsable, bounded, and never with a payload."""

import io
import json
import logging
import logging.config
import logging.handlers
import sys
import warnings
from pathlib import Path

import pytest

from bothends.brokers.contract import DatabaseId
from bothends.brokers.log.log import check_claim
from bothends.errors import ConfigError
from bothends.telemetry import library_logs, logs

pytestmark = pytest.mark.usefixtures("process_logging")


def lines(format: str, level: str = "info", **always: object) -> io.StringIO:
    stream = io.StringIO()
    logs.setup(format, level, stream, **always)
    return stream


def test_json_has_the_fields_that_were_given() -> None:
    stream = lines("json", role="work")
    logs.get("worker").info("parked", consumer="a.b", attempt=2, id="m1", key=b"k\xff", none=None)
    line = json.loads(stream.getvalue())
    assert line.pop("at").endswith("Z")
    assert line == {
        "level": "info",
        "event": "parked",
        "role": "work",
        "consumer": "a.b",
        "attempt": 2,
        "id": "m1",
        "key": "base64:a/8=",
    }


def test_warnings_of_python_are_lines_like_the_others() -> None:
    stream = lines("json", role="work")
    warnings.warn_explicit("a handler calls session.commit()", RuntimeWarning, "shop.py", 22)
    line = json.loads(stream.getvalue())
    assert (line["level"], line["event"], line["role"]) == ("warning", "python_warning", "work")
    assert (line["warning"], line["where"]) == ("a handler calls session.commit()", "shop.py:22")


def test_a_configuration_that_disables_the_loggers_that_exist_does_not_silence_ours() -> None:
    stream, log = lines("json"), logs.get("worker")
    logging.config._handle_existing_loggers([log.logger.name], [], True)  # dictConfig and fileConfig do so, with all loggers
    log.error("message_dead")
    assert json.loads(stream.getvalue())["event"] == "message_dead"


def test_payloads_are_never_logged() -> None:
    stream = lines("json")
    logging.getLogger("shop").info("x", extra={"body": b"secret", "payload": "secret", "headers": [("a", b"secret")]})
    assert "secret" not in stream.getvalue()


def test_values_and_tracebacks_are_bounded() -> None:
    stream = lines("json")
    try:
        raise ValueError("x" * 50_000)
    except ValueError as error:
        logs.get().error("broke", exc_info=error, consumer="z" * 50_000, many=list(range(10_000)))
    assert len(stream.getvalue()) < 20_000
    line = json.loads(stream.getvalue())
    assert line["error"].startswith("ValueError: xxx")
    assert len(line["many"]) == logs.FIELDS_MAX


def test_a_lone_surrogate_or_a_newline_does_not_break_the_line() -> None:
    for format in ("json", "text"):
        stream = lines(format)
        logging.getLogger("shop").warning("a\nb", extra={"key": "\ud800\n\x1b[31m"})
        text = stream.getvalue()
        assert text.count("\n") == 1
        assert "\x1b" not in text
        text.encode()


def test_text_is_key_and_value() -> None:
    stream = lines("text")
    logs.get().info("ready", consumers=["a.b", "c.d"], path="/x y", n=3)
    assert stream.getvalue().split(" ", 1)[1] == 'info    ready consumers=a.b,c.d path="/x y" n=3\n'


def test_auto_is_json_where_there_is_no_terminal() -> None:
    stream = lines("auto")
    logs.get().info("x")
    assert json.loads(stream.getvalue())["event"] == "x"


def test_levels_and_other_loggers() -> None:
    stream = lines("json", "warning")
    logs.get("a").info("quiet")
    logs.get("a").warning("ours")
    logging.getLogger("other").info("quiet")
    logging.getLogger("other").error("theirs")
    found = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert [(line["event"], line.get("logger")) for line in found] == [("ours", None), ("theirs", "other")]


def test_an_application_and_its_libraries_write_from_info_on_but_never_below() -> None:
    """Debug lines of libraries hold passwords and bodies."""
    for level in ("info", "debug"):
        stream = lines("json", level)
        logging.getLogger("shop.stock").debug("x")
        logging.getLogger("shop.stock").info("reserved %s", "brie", extra={"event": "mine", "level": 7})
        [line] = [json.loads(line) for line in stream.getvalue().splitlines()]
        assert (line["event"], line["event_"], line["level"], line["level_"]) == ("reserved brie", "mine", "info", 7)


def test_an_application_with_logging_of_its_own_sees_the_fields(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    for n in (1, 2):
        logs.get("worker").warning("run_failed", consumer="a.b", attempt=n, error=ValueError("x"), more=None)
    logs.get("worker").info("stopped")
    first, second, last = caplog.records
    assert first.getMessage() == "run_failed consumer=a.b attempt=1 error=ValueError: x"
    assert first.msg == second.msg, "what groups lines by their template takes them for different ones"
    assert vars(first)["attempt"] == 1
    assert last.getMessage() == "stopped"


def test_lines_have_the_fields_of_what_they_are_about() -> None:
    stream = lines("json")
    with logs.LogFieldsContext(lambda: {"consumer": "a.b", "id": "m1", "key": b"o-1", "correlation_id": None}):
        logging.getLogger("shop").info("reserved", extra={"id": "mine"})
        logs.get("worker").info("parked", attempt=2)
    logging.getLogger("shop").info("idle")
    found = [json.loads(line) for line in stream.getvalue().splitlines()]
    assert [{name: line.get(name) for name in ("event", "consumer", "id", "key", "attempt")} for line in found] == [
        {"event": "reserved", "consumer": "a.b", "id": "mine", "key": "o-1", "attempt": None},
        {"event": "parked", "consumer": "a.b", "id": "m1", "key": "o-1", "attempt": 2},
        {"event": "idle", "consumer": None, "id": None, "key": None, "attempt": None},
    ]


def test_a_closed_pipe_does_not_stop_the_work() -> None:
    class Gone(io.StringIO):
        def write(self, text: str, /) -> int:
            raise BrokenPipeError

    logs.setup("json", "info", Gone())
    logs.get().info("nobody reads this")


@pytest.mark.parametrize("format", ["json", "text"])
def test_what_an_error_advises_is_never_cut_off(format: str) -> None:
    """Two deployments with one name: the way out stands at the end of a long text."""
    name = "postgresql://" + "a-long-host-name." * 12 + "example.com/shop"
    with pytest.raises(ConfigError) as refused:
        check_claim("shop.stock", DatabaseId("1", name), DatabaseId("2", name))
    stream = lines(format)
    logs.get("threads").error("member_stopped", error=refused.value)
    logs.get("worker").warning("run_failed", error=ValueError("x" * 5_000 + "; do this"))
    first, second = stream.getvalue().splitlines()
    assert "stop all workers of the group, then start them once with --adopt" in first
    assert "do this" in second
    assert len(second) < 1_000


def test_a_log_file_of_the_application_gets_each_line_once_redacted_and_at_its_own_level(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file, root, shop = logging.FileHandler(tmp_path / "shop.log"), logging.getLogger(), logging.getLogger("shop_with_level")
    mails: list[logging.LogRecord] = []
    mailer = logging.handlers.SMTPHandler("127.0.0.1", "shop", "admin", "error")
    mailer.emit = mails.append  # type: ignore[method-assign,assignment]
    mailer.setLevel("ERROR")
    root.handlers[:] = [logging.StreamHandler(), logging.StreamHandler(sys.stdout), file, mailer]
    root.setLevel("WARNING")
    shop.setLevel("INFO")
    shop.addHandler(file)
    for _ in range(2):
        logs.setup("json", "info")
    logs.get("worker").info("ready")
    shop.info("sold")
    with logs.LogFieldsContext(dict, lambda text: text.replace("ada", "[redacted]")):
        logs.get("worker").error("message_dead", error="no ada")
        logging.getLogger("library").error("no %s", "ada")
    shop.removeHandler(file)
    file.close()
    assert (tmp_path / "shop.log").read_text().splitlines() == ["sold", "message_dead error=no [redacted]", "no [redacted]"]
    assert [mail.name for mail in mails] == ["library"]
    printed = capsys.readouterr()
    assert (printed.out, len(printed.err.splitlines())) == ("", 4)


def test_basic_config_takes_effect_while_the_application_is_imported() -> None:
    logging.getLogger().handlers.clear()
    stream, own = lines("json"), io.StringIO()
    with logs.importing():
        logs.get().warning("before")
        logging.basicConfig(stream=own, format="%(message)s")
    logs.get().warning("after")
    assert own.getvalue() == "after\n"
    assert [json.loads(line)["event"] for line in stream.getvalue().splitlines()] == ["before", "after"]


def log_as(path: str, name: str, level: int = logging.INFO) -> None:
    """Logs the text ``name`` on the logger ``name``, from a module at ``path``."""
    exec(compile("logging.getLogger(name).log(level, name)", path, "exec"), {"logging": logging, "name": name, "level": level})


LIBRARY = "/venv/lib/python3.15/site-packages/httpx/_client.py"


def test_the_application_logs_at_info_and_its_libraries_do_not(monkeypatch) -> None:
    monkeypatch.setattr(library_logs, "_own_packages", {"bothends"})
    logging.getLogger().setLevel(logging.WARNING)
    stream, named = lines("json"), logging.handlers.BufferingHandler(10)
    monkeypatch.setattr(logging.getLogger("httpx"), "handlers", [named])
    library_logs.add_own_modules(["installed.app"])

    for name in ("httpx", "odd-name", "root", "installed.through_a_wrapper", __name__):
        log_as(LIBRARY, name)
    log_as("/usr/lib/python3.15/asyncio/base_events.py", "asyncio")
    log_as("/usr/lib/python3.15/concurrent/futures/thread.py", "in-a-thread")
    log_as(LIBRARY, "httpx.warns", logging.WARNING)
    log_as("/srv/shop/mail.py", "email")
    log_as("/srv/shop/mail.py", "root")
    log_as("/venv/lib/python3.15/site-packages/installed/app.py", "audit")

    logged = [json.loads(line)["event"] for line in stream.getvalue().splitlines()]
    assert logged == ["installed.through_a_wrapper", __name__, "in-a-thread", "httpx.warns", "email", "root", "audit"]
    assert [record.name for record in named.buffer] == ["httpx.warns"]


@pytest.mark.parametrize("when", ["before", "import", "later", "its logger"])
def test_a_library_logs_at_info_if_the_application_asks_for_it(when, monkeypatch) -> None:
    root = logging.getLogger()
    root.setLevel(logging.INFO if when == "before" else logging.WARNING)
    stream = lines("json")
    with logs.importing():
        if when == "import":
            root.setLevel(logging.INFO)
    if when == "later":
        root.setLevel(logging.INFO)
    if when == "its logger":
        monkeypatch.setattr(logging.getLogger("asked"), "level", logging.INFO)

    log_as(LIBRARY, "asked")

    assert json.loads(stream.getvalue())["event"] == "asked"


@pytest.mark.parametrize("asks", ["nothing", "level", "console", "file"])
def test_a_library_with_a_null_handler_is_silent_unless_the_application_asks(asks, monkeypatch) -> None:
    root, quiet, file = logging.getLogger(), logging.getLogger("quiet"), logging.handlers.BufferingHandler(10)
    monkeypatch.setattr(root, "handlers", [])
    monkeypatch.setattr(quiet, "handlers", [logging.NullHandler()])
    monkeypatch.setattr(quiet, "level", logging.WARNING if asks == "level" else logging.NOTSET)
    lines("json")
    with logs.importing():
        if asks in ("console", "file"):
            logging.basicConfig(handlers=[file if asks == "file" else logging.StreamHandler()])
    stream = lines("json")

    log_as(LIBRARY, "quiet.pool", logging.WARNING)
    log_as("/srv/shop/quiet.py", "quiet.own", logging.WARNING)

    logged = [json.loads(line)["event"] for line in stream.getvalue().splitlines()]
    assert logged == (["quiet.pool", "quiet.own"] if asks in ("level", "console") else ["quiet.own"])
    assert len(file.buffer) == (2 if asks == "file" else 0)


@pytest.mark.parametrize("path", [None, Path("/srv/shop/mail.py")])
def test_a_record_needs_no_text_as_its_path(path) -> None:
    logging.getLogger().setLevel(logging.WARNING)
    stream, logger = lines("json"), logging.getLogger("shop")
    logger.handle(logger.makeRecord("shop", logging.INFO, path, 0, "forwarded", (), None))
    assert json.loads(stream.getvalue())["event"] == "forwarded"


def test_errors_are_masked_also_for_the_applications_own_formatter(caplog: pytest.LogCaptureFixture) -> None:
    error = OSError("/geocode?api_key=hunter2")
    logs.get("a").error("broke", exc_info=error, error=error, why=str(error))
    assert caplog.text.count("api_key=***") == 3

    stream = lines("json")
    logging.getLogger("shop").error("failed", exc_info=error)
    assert stream.getvalue().count("api_key=***") == 2
