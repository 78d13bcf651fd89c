"""Lets today's code take over what a release left, as its operator would, and audits the outcome."""

import importlib
import json
from collections import Counter, defaultdict
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from bothends import DuplicateEventId, cli
from tests.releases.stored import rows, story
from tests.releases.stored.sites import SQLITE
from tests.waiting import HANG_S, until

_READERS = {"orders": ("ledger", "archive"), "large": ("late",), "deleted": ("late",), "missing": ("late",)}
_CHARGED = [(key, name) for topic, key, names in story.LINES if topic in ("payments", "partner") for name in names]


class TakeOver:
    """Runs commands in this process, whose folder and variables are the site's."""

    def __init__(self, site, capsys):
        self.site, self._capsys = site, capsys
        self.shop = importlib.import_module("shop")
        self.before = rows.tables(site)
        self._clock_is_behind = any(datetime.now(UTC) < datetime.fromisoformat(row["time"]) for row in self.before["outbox"])
        self._log_before = rows.log(site) if site.broker.startswith("embedded") else {}

    def command(self, *arguments, status=(0,)):
        self._capsys.readouterr()
        got = cli.run([*map(str, arguments), "--json"])
        out, err = self._capsys.readouterr()
        assert got in status, (arguments, out, err)
        return json.loads(out)

    def sql(self, statement):
        with closing(self.shop.connect()) as connection:
            cursor = connection.execute(statement.format(s="bothends_" if self.site.database == SQLITE else "bothends."))
            found = cursor.fetchall() if cursor.description else None
            connection.commit()
            return found

    def consumers(self):
        return {one["consumer"].rpartition(".")[2]: one for one in self.command("status")["consumers"]}

    def letters(self):
        """Returns the numbers of the release's dead letters by key."""
        return {rows.text(row["record_key"]): row["id"] for row in self.before["dead_letters"]}

    def upgrade(self):
        """Applies the schema, and checks that all has arrived before anything runs."""
        self.command("schema", "apply")
        rows.check_nothing_is_lost(self.before, rows.tables(self.site))
        self.command("schema", "status")
        self._read()
        if self._log_before:
            rows.check_nothing_is_lost(self._log_before, rows.log(self.site))

    def _read(self):
        consumers = self.consumers()
        unread = {name: consumers[name]["lag"] for name in ("ledger", "archive", "payments", "partner", "receipts")}
        assert unread == {"ledger": 2, "archive": 2, "payments": 2, "partner": 2, "receipts": 0}
        assert [name for name, one in consumers.items() if one["paused"]] == ["archive"]
        if self.site.release.first_line:
            assert any(b"parked-3" in one.value for one in story.unread("shop.mails", self.shop.PREFIX + "mails.retry"))
        letters = self.letters()
        assert {one["id"] for one in self.command("dead", "list")} == set(letters.values()) - {letters["d"]}
        shown = {key: json.dumps(self.command("dead", "show", number)) for key, number in letters.items()}
        assert "before the upgrade" in shown["e"]
        assert "charge" in shown["l"]
        assert {*"bjklmnps"} <= {one["key"] for one in self.command("keys", "list")}
        assert {one["key"] for one in self.command("keys", "list", "--outbox")} == {*"wxy"}
        assert "shop.ledger" in json.dumps(self.command("trace", "given-1"))
        found = json.dumps(self.command("doctor", status=(0, 1)))  # it misses two topics
        assert [rule for rule in ("schema-version", "schema-drift", "dead-counts", "unusable") if rule in found] == []
        if self.site.release.contract_files:
            self.command("contracts", "check", "--dir", "contracts")

    def go_on(self):
        """Does what needs no worker: creates topics, and adds new events."""
        self.command("topics", "create")
        self.command("consumers", "resume", "shop.archive", "--yes")
        story.send(self.shop, "new")
        with self.shop.transaction() as connection:
            with pytest.raises(DuplicateEventId):
                self.shop.shop.outbox.add(connection, self.shop.Step("a", "again"), id="waiting-given")
            if not self.site.release.first_line:
                assert not self.shop.shop.inbox.add(connection, "loop", id="marked-1", source="elsewhere", body=b"marked")

    def _make_up_for_the_clock(self):
        """Moves the times that work waits for into the past, if this machine's clock is behind that of the recording."""
        if self._clock_is_behind:
            for table in ("blocked_keys", "held", *(() if self.site.release.first_line else ("redrive_jobs",))):
                self.sql(f"update {{s}}{table} set next_at = {self._long_ago()} where next_at is not null")
            self.sql(f"update {{s}}dead_letters set changed_at = {self._long_ago()}")

    def _long_ago(self):
        return "1" if self.site.database == SQLITE else "to_timestamp(1)"

    def repair(self):
        """Redrives the dead letters, and waits until all has taken effect. Relay and workers are running."""
        self._make_up_for_the_clock()
        letters = self.letters()
        for key, name in (("n", "garbled-1"), ("r", "garbled-2")):
            Path("body.json").write_text(story.body(key, name))
            self.command("dead", "edit", letters[key], "--body", "body.json", "--yes")
        self.command("dead", "redrive", letters["l"], "--effect", 'charge=done:"receipt-of-unknown-1"', "--yes")
        # Since the second release, a redrive job that was begun before the upgrade has the letter of `f`.
        self.command("dead", "redrive", *(letters[key] for key in "cejnqr" + "f" * self.site.release.first_line), "--yes")
        self.command("keys", "retry", "w", "--outbox", "--yes")
        self._wait_for({line: names for line, names in self.expected().items() if line[1] not in "gh"})
        assert {bytes(key) for (key,) in self.sql("select key from {s}delayed")} == {b"g", b"h"}
        self.sql(f"update {{s}}delayed set deliver_at = {self._long_ago()}")  # the day has come
        self._wait_for(self.expected())
        if not self.site.release.first_line:
            answer = self.shop.shop.ask(self.shop.Quote("asked-1"), reply=self.shop.Step, timeout_s=HANG_S, id="asked-1")
            assert answer.name == "answer-to-asked-1"
            ticks = sum(row["consumer"] == "tick" for row in self.before["handled"])
            until(lambda: self._clock_is_behind or len(self.sql("select 1 from handled where consumer = 'tick'")) > ticks)
        self.settle()

    def _wait_for(self, expected):
        def missing():
            self._make_up_for_the_clock()
            # An early version whose patience has ended since the recording is a dead letter, if it is looked at first.
            for (number,) in self.sql("select id from {s}dead_letters where state = 'open' and reason = 'sequence_gap'"):
                self.command("dead", "redrive", number, "--yes")
            found = self.handled()
            return {line: (found[line], names) for line, names in expected.items() if len(found[line]) < len(names)}

        until(lambda: not missing(), said=lambda: (missing(), self.command("dead", "list"), self.command("keys", "list")))

    def settle(self):
        """Waits until every record is read, and nothing is parked."""

        def busy():
            status = self.command("status")
            return [one for one in status["outboxes"] if one["waiting"] or one["held"] or one["dead"] or one["delayed"]] + [
                one for one in status["consumers"] if one["topics"] and (one["lag"] != 0 or one["parked"])
            ]

        until(lambda: not busy(), said=busy)

    def rewind(self):
        """Sets every position to the start. Relay and workers have stopped."""
        for name, one in self.consumers().items():
            if one["topics"]:
                reset = ["consumers", "reset", f"shop.{name}", "--to", "earliest", "--yes"]
                # Kafka refuses until the sessions of the workers have ended.
                until(lambda reset=reset: cli.run(reset) == 0, said=self._capsys.readouterr)
        lags = {name: one["lag"] for name, one in self.consumers().items()}
        handled = Counter(consumer for (consumer, _), names in self.expected().items() for _ in names)
        assert all(lags[consumer] >= count for consumer, count in handled.items()), lags

    def handled(self):
        found = defaultdict(list)
        for consumer, key, name in self.sql("select consumer, key, name from handled where consumer <> 'tick' order by n"):
            found[consumer, key].append(name)
        return found

    def expected(self):
        """Returns the names that each consumer has handled of each key in the end, in order."""
        found = defaultdict(
            list, {(reader, key): names for topic, key, names in story.LINES for reader in _READERS.get(topic, (topic,))}
        )
        found |= {("ledger", "d"): ["done-3"], ("ledger", "e"): ["edited"]}
        for key, name in _CHARGED:
            found["receipts", key].append(f"receipt-of-{name}")
        if not self.site.release.first_line:
            found |= {("quotes", "quote"): ["asked-1"], ("versions", "z"): ["1", "2", "3"]}
        return dict(found)

    def audit(self):
        """Checks that each event took effect once and in order, and that no outside call was repeated."""
        assert self.handled() == self.expected()
        assert self.sql("select name from handled where consumer = 'tick' group by name having count(*) > 1") == []
        told = [tuple(line.split()) for line in Path("outside.txt").read_text().splitlines()]
        assert Counter(name for what, name, _ in told if what == "call") == {name: 1 for _, name in _CHARGED}
        keys = {(name, key) for what, name, key in told if what != "emit"}
        assert len(keys) == len({key for _, key in keys}) == len(_CHARGED), "an idempotency key has changed, or is shared"
        emitted = {(f"receipt-of-{name}", id) for what, name, id in told if what == "emit"}
        assert emitted == set(self.sql("select name, id from handled where consumer = 'receipts'"))
        letters = self.sql("select id, state from {s}dead_letters where reason <> 'sequence_gap'")
        assert dict(letters) == {number: "discarded" if key == "d" else "done" for key, number in self.letters().items()}

    def finish(self, running):
        """Repairs, audits, delivers everything a second time, and audits again. ``running()`` runs relay and workers."""
        with running():
            self.repair()
        self.audit()
        self.rewind()
        with running():
            self.settle()
        self.audit()
