"""The code of the guide "Send email" sends the exact number of mails that the guide promises after each failure."""

import smtplib
import sqlite3
from contextlib import closing
from datetime import timedelta
from hashlib import sha256

import pytest

from bothends.testing import Harness
from tests.acceptance.recipes import write_files
from tests.docs.pages import ROOT
from tests.docs.recipe_servers import Deployment, SmtpServer, add, edit, importing, make_certificate, record_delays
from tests.waiting import HANG_S

pytestmark = pytest.mark.slow

ANN, BOB = "ann@example.org", "bob@example.org"
CROWD = [f"{number}@example.org" for number in range(8)]
"""More addresses than are needed to open a circuit breaker."""


def customer_of(address):
    return sha256(address.encode()).hexdigest()[:8]


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    return make_certificate(tmp_path_factory.mktemp("tls"), "IP:127.0.0.1")


@pytest.fixture
def stopped_server(certificate, tmp_path, monkeypatch):
    write_files("send-email.md", tmp_path, {"timeout=20": f"timeout={HANG_S}"}, section="how-to")
    with SmtpServer(certificate) as server:
        settings = {"SMTP_HOST": "127.0.0.1", "SMTP_PORT": server.port, "SMTP_USER": "shop", "SMTP_PASSWORD": "secret"}
        for name, value in (settings | {"SSL_CERT_FILE": certificate}).items():
            monkeypatch.setenv(name, str(value))
        yield server


@pytest.fixture
def server(stopped_server):
    stopped_server.start()
    return stopped_server


@pytest.fixture
def page(stopped_server, tmp_path, request):
    if getattr(request, "param", None) == "without if_unknown":
        edit(tmp_path / "mailer.py", 'if_unknown="repeat", repeat_within="forever",', "")
    with importing(tmp_path) as load:
        yield load("mailer")


@pytest.fixture
def h(page, stopped_server):
    with Harness(page.mailer, servers=[stopped_server.address], deliver_twice=True) as harness:
        yield harness


@pytest.fixture
def send(page, h):
    def send(*addresses, subject="Your order"):
        add(h, page.mailer, *(page.MailRequested(customer_of(address), address, subject, "Grüße") for address in addresses))
        h.settle()

    return send


both_choices = pytest.mark.parametrize("page", ["as printed", "without if_unknown"], indirect=True)


@both_choices
def test_greylisting_delays_only_the_greylisted_addresses(server, h, send, monkeypatch):
    delays_s = record_delays(monkeypatch)
    for address in CROWD:
        server.script[f"RCPT {address}"] = ["451 greylisted"] * 4
    send(*CROWD, BOB)
    assert (server.recipients[0], sorted(server.recipients[1:]), h.dead) == (BOB, CROWD, [])
    assert sum(delays_s) > 10 * 60
    assert server.mails[0].get_content().strip() == "Grüße"


@both_choices
@pytest.mark.parametrize("step", ["CONNECT", "MAIL", "DATA", "."])
def test_a_4xx_reply_at_any_step_is_retried(server, h, send, step):
    server.script[step] = ["451 later", "421 closing"]
    send(ANN)
    assert (server.recipients, h.dead) == ([ANN], [])


def test_a_4xx_reply_to_the_sender_is_a_deferral_and_no_outage(server, h, send):
    server.script["MAIL"] = ["451 greylisted"] * 30
    send(ANN)
    assert [(dead.attempts, dead.error) for dead in h.dead] == [(30, "NotSent: 451 greylisted")]


def test_a_failed_write_after_the_mail_does_not_send_it_again(server, tmp_path):
    call = 'repeat_within="forever",\n        )\n'
    edit(tmp_path / "mailer.py", call, f'{call}    ctx.begin().execute("update no_such_table set mailed = true")\n')
    with importing(tmp_path) as load, Harness((page := load("mailer")).mailer, servers=[server.address]) as h:
        add(h, page.mailer, page.MailRequested(customer_of(ANN), ANN, "Hello", "Hello"))
        assert [dead.attempts for dead in h.settle().dead] == [30]
    assert server.recipients == [ANN]


def test_the_stop_timeout_covers_the_handler(page):
    assert f"export BOTHENDS_STOP_TIMEOUT_S={page.mails.timeout_s:g}\n" in (ROOT / "docs/how-to/send-email.md").read_text()


def test_only_the_reply_to_the_final_dot_may_take_ten_minutes(server, page, send, monkeypatch):
    waits, getreply = [], smtplib.SMTP.getreply

    def record_the_timeout(smtp):
        timeout_s, reply = smtp.sock.gettimeout(), getreply(smtp)
        waits.append((reply[1], timeout_s))
        return reply

    monkeypatch.setattr(smtplib.SMTP, "getreply", record_the_timeout)
    server.script["."] = ["250 queued"]
    send(ANN)
    assert [wait for wait in waits if wait[1] != HANG_S] == [(b"queued", 600)]
    other_steps = len(waits) - 1 + len(["connect", "TLS handshake", "upload"])
    assert page.mails.timeout_s > 600 + 20 * other_steps


def test_with_a_real_worker_an_unconfirmed_mail_delays_no_other(server, page, tmp_path, monkeypatch):
    """SQLite is the database on which a consumer runs only one handler at a time by default."""
    url = f"sqlite:///{tmp_path}/shop.db"
    deployment = Deployment(url, tmp_path, monkeypatch)
    monkeypatch.setenv("BOTHENDS_BROKER_URL", f"embedded:///{tmp_path}/events.db")
    server.script["."] = ["hang"]
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
        db.execute("begin")
        page.mailer.outbox.add_many(
            db, [page.MailRequested(customer_of(address), address, "Hello", "Hello") for address in CROWD]
        )
    with deployment.running("mailer"):
        deployment.until(lambda: len(server.recipients) >= len(CROWD))
        assert (sorted(server.recipients), server.hanging) == (CROWD, 1)


def test_a_mail_that_is_always_deferred_is_given_up_after_about_a_day(server, h, send, monkeypatch):
    delays_s = record_delays(monkeypatch)
    server.script[f"RCPT {ANN}"] = ["452 mailbox full"] * 30
    send(ANN)
    assert (server.mails, [dead.attempts for dead in h.dead]) == ([], [30])
    assert 23 < sum(delays_s) / 3600 < 25


@pytest.mark.parametrize(("step", "reply"), [(f"RCPT {ANN}", "550 no such user"), (".", "554 spam"), ("MAIL", "552 too large")])
def test_a_5xx_reply_makes_one_dead_letter(server, h, send, step, reply):
    server.script[step] = [reply]
    send(ANN, BOB)
    [dead] = h.dead
    assert (server.recipients, dead.reason, dead.attempts) == ([BOB], "rejected", 1)
    assert reply in dead.error


@pytest.mark.parametrize(
    ("to", "subject"), [(ANN, "two\nlines"), (f"{ANN}, {BOB}", "two recipients"), ("änn@example.org", "needs SMTPUTF8")]
)
def test_an_invalid_mail_is_not_retried(server, h, send, to, subject):
    send(to, subject=subject)
    assert (server.mails, [(dead.reason, dead.attempts) for dead in h.dead]) == ([], [("invalid_mail", 1)])


@both_choices
@pytest.mark.parametrize(("step", "reply"), [("AUTH", "535 wrong password"), ("MAIL", "550 sender not verified")])
def test_a_wrong_configuration_kills_no_mail(server, h, send, step, reply):
    server.script[step] = [reply] * 1_000
    send(*CROWD)
    assert (server.mails, h.dead) == ([], [])
    server.script.clear()
    h.settle()
    assert (sorted(server.recipients), h.dead) == (CROWD, [])


def test_mails_wait_for_a_server_that_is_down(stopped_server, h, send):
    send(*CROWD)
    h.advance(timedelta(hours=23)).settle()
    stopped_server.start()
    h.settle()
    assert (sorted(stopped_server.recipients), h.dead) == (CROWD, [])


@pytest.mark.parametrize("reply", ["drop", "421 closing", "500 what"])
def test_an_error_at_quit_sends_nothing_again(server, h, send, reply, monkeypatch):
    delays_s = record_delays(monkeypatch)
    server.script["QUIT"] = [reply]
    send(ANN)
    assert (server.recipients, h.dead) == ([ANN], [])
    assert delays_s == []


def test_a_connection_lost_after_data_gives_a_duplicate_with_the_same_message_id(server, h, send):
    server.script["."] = ["drop"]
    send(ANN, BOB)
    first, other, second = (mail["Message-ID"] for mail in server.mails)
    assert (server.recipients, h.dead) == ([ANN, BOB, ANN], [])
    assert first == second != other


@pytest.mark.parametrize("page", ["without if_unknown"], indirect=True)
def test_without_if_unknown_a_lost_connection_holds_the_address(server, h, send):
    server.script["."] = ["drop"]
    send(ANN, ANN, BOB)
    assert (server.recipients, [dead.reason for dead in h.dead]) == ([ANN, BOB], ["outcome_unknown"])


def test_real_workers_survive_each_failure_and_a_kill_after_data(server, page, pg_database, tmp_path, monkeypatch):
    edit(tmp_path / "mailer.py", "first_s=60", "first_s=3600")  # the greylisted mail stays parked on a slow machine too
    deployment = Deployment(pg_database, tmp_path, monkeypatch)
    server.script |= {"CONNECT": ["drop"], "AUTH": ["535 wrong password"], "QUIT": ["drop"]}
    server.script |= {"RCPT grey@example.org": ["451 greylisted"], "RCPT gone@example.org": ["550 no such user"]}
    addresses = ["grey@example.org", "gone@example.org", *CROWD]
    with deployment.running("mailer"):
        deployment.add(
            page.mailer, *(page.MailRequested(customer_of(address), address, "Hello", "Hello") for address in addresses)
        )
        deployment.until(lambda: [deployment.count(state) for state in "pkd"] == [len(CROWD), 1, 1])
        server.script["."] = ["hang"]
        deployment.add(page.mailer, page.MailRequested(customer_of(ANN), ANN, "Hello", "Hello"))
        deployment.until(lambda: ANN in server.recipients)
    with deployment.running("mailer"):
        deployment.until(lambda: deployment.count("p") == len(CROWD) + 1)
    assert sorted(server.recipients) == [*CROWD, ANN, ANN]
    assert len({mail["Message-ID"] for mail in server.mails}) == len(CROWD) + 1
