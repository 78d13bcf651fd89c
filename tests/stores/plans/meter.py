"""Records what the database reads for each statement of this process, whoever sends it."""

import json
import sqlite3
from typing import NamedTuple

import psycopg

from bothends.stores.caller_transaction import SqliteExecutor

_EXPLAINING = {
    "session_preload_libraries": "auto_explain",
    "auto_explain.log_min_duration": "0",
    "auto_explain.log_analyze": "on",
    "auto_explain.log_buffers": "on",
    "auto_explain.log_timing": "off",
    "auto_explain.log_nested_statements": "on",
    "auto_explain.log_format": "json",
    "auto_explain.log_level": "notice",
    "auto_explain.log_settings": "on",
    "jit": "on",
    "jit_above_cost": "-1",
}
JIT_ABOVE_COST = 100_000
"""PostgreSQL's default. It compiles a statement with a higher planned cost each time that it runs."""
_STEPS_AT_ONCE = 10


class Read(NamedTuple):
    """On PostgreSQL the blocks and rows of a statement's scans, also inside functions and triggers. On SQLite the steps of its
    virtual machine."""

    blocks: int
    rows: int
    steps: int
    plan: str
    text: str
    cost: float = 0.0
    """What PostgreSQL's planner expects, or 0 where the statement runs with JIT off."""


def _explain(monkeypatch, take, settings):
    """Gives ``take`` the plan and the text of each statement on PostgreSQL's new connections."""
    connect = psycopg.Connection.connect.__func__
    options = " ".join(f"-c {name}={value}" for name, value in (_EXPLAINING | settings).items())

    def noticed(notice):
        if notice.source_file == "auto_explain.c":
            explained = json.loads(notice.message_primary.partition("plan:")[2])
            take(explained, " ".join(explained["Query Text"].split()))

    def explaining(cls, *arguments, **others):
        connection = connect(cls, *arguments, **others, options=options)
        psycopg.Connection.add_notice_handler(connection, noticed)
        return connection

    monkeypatch.setattr(psycopg.Connection, "connect", classmethod(explaining))


def _cost_of(explained):
    return 0.0 if explained["Settings"].get("jit") == "off" else explained["Plan"]["Total Cost"]


def record_costs(monkeypatch, *, nested):
    """Returns a growing dictionary with the highest ``Read.cost`` of each statement. ``nested`` adds those in functions."""
    costs = {}

    def take(explained, text):
        costs[text] = max(costs.get(text, 0.0), _cost_of(explained))

    settings = {"log_analyze": "off", "log_buffers": "off", "log_nested_statements": nested}
    _explain(monkeypatch, take, {f"auto_explain.{name}": value for name, value in settings.items()})
    return costs


def record(monkeypatch, **settings):
    """Returns a list that grows with each statement. On PostgreSQL that holds for new connections, which get ``settings``."""
    reads, execute = [], SqliteExecutor.execute

    def take(explained, text):
        scans = list(_scans(explained["Plan"]))
        rows = sum((one["Actual Rows"] + one.get("Rows Removed by Filter", 0)) * one["Actual Loops"] for one in scans)
        blocks = sum(one["Shared Hit Blocks"] + one["Shared Read Blocks"] for one in scans)
        plan = ", ".join(f"{one['Node Type']} on {one.get('Index Name', one['Relation Name'])}" for one in scans)
        reads.append(Read(blocks, int(rows), 0, plan, text, _cost_of(explained)))

    def counting(executor, statement, /):
        calls = []
        sqlite3.Connection.set_progress_handler(executor._connection, lambda: calls.append(None), _STEPS_AT_ONCE)
        try:
            return execute(executor, statement)
        finally:
            reads.append(Read(0, 0, len(calls) * _STEPS_AT_ONCE, "", " ".join(statement.text.split())))

    _explain(monkeypatch, take, settings)
    monkeypatch.setattr(SqliteExecutor, "execute", counting)
    return reads


def _scans(node):
    if "Scan" in node["Node Type"] and not node.get("Relation Name", "pg_").startswith("pg_"):
        yield node
    for part in node.get("Plans", ()):
        yield from _scans(part)
