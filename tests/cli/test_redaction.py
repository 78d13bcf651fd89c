"""A value that ``redact=`` names is in no output and no log line, wherever a handler quotes it."""

import logging
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from bothends.service.application import load
from bothends.telemetry import logs
from bothends.testing import Harness
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

SECRET = "lovelace@example.org"
SHOP = """
import logging
from dataclasses import dataclass
from bothends import Retry, Service, event

@event("paid", key="order", topic="payments")
@dataclass
class Paid:
    order: str
    email: str
    cents: int

    def __post_init__(self):
        if self.cents < 0:
            raise ValueError(f"{self.email} owes us")

payments, mail = Service("payments", redact=["email", "authorization"]), Service("mail")
once, sent = Retry(attempts=1), []

def send(paid):
    try:
        if not paid.cents:
            raise ValueError("x" * 228 + paid.email + "x" * 500)  # cut within the address
    except ValueError:
        logging.getLogger("shop").exception("no mail for %s", paid, extra={"to": paid.email})
        logging.getLogger("shop").error("%d", paid.email)
        raise
    sent.append(paid.email)

@mail.consumer("effect", retry=once).handle(Paid, effects=True)
def effect(paid, ctx):
    ctx.once("send", lambda key: send(paid) or 1, result=int, if_unknown="repeat")

@mail.consumer("batch", retry=once).handle(Paid, batch=True)
async def batch(events):
    send(events[-1])
"""


def test_nothing_shows_it_and_an_edit_keeps_it(
    bothends: Cli,
    project: Path,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    (project / "shop.py").write_text(SHOP)
    (project / "editor.py").write_text(
        "import sys, pathlib\nfile = pathlib.Path(sys.argv[1])\nassert 'lovelace' not in file.read_text()\n"
        "file.write_text(file.read_text().replace('-1', '1'))"
    )
    monkeypatch.setenv("VISUAL", f"{sys.executable} editor.py")
    monkeypatch.setattr(caplog.handler, "filters", [logs.MessageFields()])
    monkeypatch.setattr(logging.root, "handlers", [caplog.handler])
    payments, mail = load("shop").services
    with Harness(payments, mail, database=f"sqlite:///{project}/shop.db") as h:
        with h.session() as session, session.begin():
            ids = [
                payments.outbox.add(
                    session,
                    {"order": order, "email": SECRET, "cents": cents},
                    type="paid",
                    topic="payments",
                    key=order,
                    headers=[("Authorization", b"Basic lovelace")],
                )
                for order, cents in (("a", 0), ("b", 0), ("c", -1))
            ]
        assert len(h.settle().dead) == 6
        commands = [
            ("dead", "list"),
            ("dead", "list", "--group", "fingerprint"),
            *(("trace", id) for id in ids),
            *(("dead", "show", str(number)) for number in range(1, 7)),
        ]
        shown = [bothends(*command) + bothends(*command, "--json") for command in commands]
        shown += [caplog.text, "".join(map(logs.JsonFormatter().format, caplog.records))]
        number = next(row["id"] for row in bothends.json("dead", "list") if row["key"] == "c")
        shown.append(bothends("dead", "edit", str(number), "--redrive", "--yes"))
        assert len(h.settle().dead) == 5, shown[-1]
    assert [text for text in shown if "lovelace" in text or "[redacted" not in text] == []
    assert sys.modules["shop"].sent == [SECRET]


HIDING_CLASSES = """
from dataclasses import dataclass, field
from pydantic import BaseModel, SecretStr
from bothends import Permanent, Service, event

@event("signed_up", topic="users")
class SignedUp(BaseModel):
    user: str
    password: SecretStr

@event("reminded", topic="users")
@dataclass
class Reminded:  # has no handler here
    user: str
    link: str = field(repr=False)

users = Service("users")

@users.consumer("welcome").handle(SignedUp)
def welcome(signed_up):
    raise Permanent("no mailbox")
"""


def test_a_field_that_its_class_hides_is_hidden_without_a_rule(bothends: Cli, project: Path) -> None:
    (project / "shop.py").write_text(HIDING_CLASSES)
    [users] = load("shop").services
    with Harness(users, database=f"sqlite:///{project}/shop.db") as h:
        with h.session() as session, session.begin():
            users.outbox.add(session, {"user": "ada", "password": SECRET}, type="signed_up", topic="users")
            later = users.outbox.add(session, sys.modules["shop"].Reminded("ada", SECRET), delay=timedelta(days=1))
        assert len(h.settle().dead) == 1
        for shown in (bothends("dead", "show", "1"), bothends("scheduled", "show", later)):
            assert SECRET not in shown
            assert '"user": "ada"' in shown
