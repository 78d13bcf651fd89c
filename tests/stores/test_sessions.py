"""Heartbeats of handlers' connections, and who may end which session, on a real PostgreSQL."""

import asyncio
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from urllib.parse import urlsplit

import psycopg
import pytest

from bothends.core.liveness import FrozenSessionDetector
from bothends.stores import open_store
from bothends.stores.inbox_types import BlockedKeyLease, NewInboxEntry
from bothends.stores.rows import OrderingKey
from bothends.stores.schema import apply, grants
from bothends.stores.steps import Sql, run, run_async
from tests.waiting import HANG_S, until

LEASE_S = 4.0


class Desk:
    """Opens connections to one database, and looks at them as a superuser."""

    def __init__(self, url, stack):
        self.url, self.stack = url, stack
        self.steps = open_store(url).sessions
        self.db = stack.enter_context(psycopg.connect(url, autocommit=True))
        self.db.execute("delete from bothends.sessions; delete from bothends.runs; delete from bothends.blocked_keys")
        self.other = self.connect()

    def role(self, *member_of):
        name = f"r{uuid.uuid4().hex}"
        self.db.execute(f"create role {name} login; {grants('bothends', name, 'run')}")
        self.stack.callback(self.db.execute, f"drop owned by {name}; drop role {name}")
        for group in member_of:
            self.db.execute(f"grant {group} to {name}")
        return name

    def url_of(self, role):
        parts = urlsplit(self.url)
        return parts._replace(netloc=f"{role}@{parts.hostname}:{parts.port}").geturl() if role else self.url

    def connect(self, role=None, url=None):
        return self.stack.enter_context(closing(open_store(url or self.url_of(role)).connect()))

    def opened(self, role=None, url=None, *, begin=True):
        """Returns a handler's connection, its session, and its server process."""
        connection = self.connect(role, url)
        session = run(self.steps.open(connection.driver, LEASE_S), connection)
        if begin:
            connection.begin()
        return connection, session, connection.execute(Sql("select pg_backend_pid()")).rows[0][0]

    def beats(self):
        return run(self.steps.heartbeats(), self.other)

    def names(self):
        return {one.session for one in self.beats()}

    def expire(self, by=None):
        return run(self.steps.expire(self.beats()), by or self.other)

    def fixes(self, connection):
        return [risk.fix for risk in open_store(self.url).risks(connection) if risk.rule == "end-sessions"]

    def follow(self, fixes):
        for fix in fixes:
            self.db.execute(fix.split("`")[1])

    def activity(self, pid):
        return self.db.execute("select wait_event from pg_stat_activity where pid = %s", [pid]).fetchone()

    def ends(self, pid):
        until(lambda: self.activity(pid) is None)

    @contextmanager
    def nobody_may_terminate(self):
        self.db.execute("revoke execute on function pg_terminate_backend from public")
        try:
            yield
        finally:
            self.db.execute("grant execute on function pg_terminate_backend to public")


@pytest.fixture
def desk(pg15_url):
    with ExitStack() as stack:
        yield Desk(pg15_url, stack)


def lives(connection):
    return connection.execute(Sql("select 1")).rows == [(1,)]


def send(connection, text):
    """Sends a statement, and reads nothing."""
    connection.driver.pgconn.send_query(text.encode())
    connection.driver.pgconn.flush()


def test_a_session_is_ended_from_a_connection_with_other_settings(desk):
    _, session, pid = desk.opened()
    bystander, stays, _ = desk.opened()
    for setting in ("timezone = 'Asia/Kathmandu'", "datestyle = 'German'", "extra_float_digits = -10"):
        desk.other.execute(Sql(f"set {setting}"))
    run(desk.steps.end(session), desk.other)
    desk.ends(pid)
    run(desk.steps.end(session), desk.other)
    assert (desk.names(), lives(bystander)) == ({stays}, True)


def test_an_asynchronous_connection_has_a_session_too(desk):
    async def opened_and_ended():
        connection = await open_store(desk.url).connect_async()
        try:
            pid = connection.driver.info.backend_pid
            run(desk.steps.end(await run_async(desk.steps.open(connection.driver, LEASE_S), connection)), desk.other)
            desk.ends(pid)
        finally:
            await connection.close()

    asyncio.run(opened_and_ended())


def test_a_later_session_with_the_same_pid_is_left_alone(desk):
    stranger, session, pid = desk.opened()
    earlier = f"{pid}@20200101000000000000"
    desk.db.execute("update bothends.sessions set name = %s where name = %s", [earlier, session])
    assert desk.expire() == 0
    run(desk.steps.end(earlier), desk.other)
    assert (desk.names(), lives(stranger)) == (set(), True)


def test_a_renewal_saves_a_session_also_after_its_heartbeat_was_deleted(desk):
    connection, session, _ = desk.opened(begin=False)
    first = desk.beats()
    assert (desk.expire(), desk.names(), lives(connection)) == (0, set(), True), "an idle session is only forgotten"
    connection.begin()
    run(desk.steps.renew([session, session], LEASE_S), desk.other)
    (second,) = desk.beats()
    run(desk.steps.renew([session], 9), desk.other)
    assert run(desk.steps.expire([*first, second]), desk.other) == 0
    assert (desk.beats(), lives(connection)) == ([(session, second.beat + 1, 9.0)], True)


def test_a_heartbeat_that_is_being_renewed_is_not_waited_for(desk):
    desk.opened()
    with desk.db.transaction():
        desk.db.execute("update bothends.sessions set beat = beat + 1")
        assert desk.expire() == 0


@pytest.mark.parametrize(
    ("statement", "waits"),
    [
        ("select 1", "ClientRead"),
        ("select pg_sleep(600)", "PgSleep"),
        ("select repeat('x', 100000) from generate_series(1, 100000)", "ClientWrite"),
    ],
)
def test_a_frozen_transaction_is_ended_when_its_lease_is_over(desk, statement, waits):
    connection, _, pid = desk.opened()
    send(connection, statement)
    until(lambda: desk.activity(pid) == (waits,))
    watch = FrozenSessionDetector(LEASE_S)
    assert [run(desk.steps.end_frozen(watch, lambda at=at: at), desk.other) for at in range(6)] == [0, 0, 0, 0, 1, 0]
    desk.ends(pid)
    assert desk.names() == set()


def test_a_commit_is_left_to_end_by_itself(desk):
    connection, session, pid = desk.opened()
    for text in (
        "create temp table late (n int)",
        "create function pg_temp.waits() returns trigger language plpgsql as "
        "'begin perform pg_advisory_xact_lock(1); return null; end'",
        "create constraint trigger waits after insert on late initially deferred for each row execute function pg_temp.waits()",
        "insert into late values (1)",
    ):
        connection.execute(Sql(text))
    with desk.db.transaction():
        desk.db.execute("select pg_advisory_xact_lock(1)")
        send(connection, "commit")
        until(lambda: desk.other.execute(Sql(f"select from pg_locks where pid = {pid} and not granted")).rows)
        assert (desk.expire(), desk.names()) == (0, {session})
    until(lambda: desk.activity(pid) == ("ClientRead",))
    assert (desk.expire(), desk.names()) == (0, set())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("member_of", "superuser", "ended"),
    [
        ((), False, 0),
        (("pg_read_all_stats",), False, 0),
        (("pg_signal_backend",), False, 0),
        (("pg_read_all_stats", "pg_signal_backend"), False, 1),
        (("pg_read_all_stats", "pg_signal_backend"), True, 0),
    ],
)
def test_a_role_that_may_not_end_a_session_leaves_it_to_one_that_may(desk, member_of, superuser, ended):
    role = None if superuser else desk.role()
    _, session, pid = desk.opened(role)
    watcher = desk.connect(desk.role(*member_of))
    assert desk.expire(watcher) == ended
    run(desk.steps.end(session), watcher)
    assert desk.expire(desk.connect(role)) == 1 - ended
    desk.ends(pid)


def test_a_role_that_may_not_call_the_function_only_cleans_up(desk):
    role = desk.role()
    connection, session, _ = desk.opened(role)
    run(desk.steps.renew(["1@2"], LEASE_S), desk.other)
    watcher = desk.connect(role)
    with desk.nobody_may_terminate():
        assert desk.expire(watcher) == 0
        run(desk.steps.end(session), watcher)
    assert (desk.names(), lives(connection)) == ({session}, True)


def test_a_login_that_is_switched_to_another_role_ends_its_own_sessions(desk):
    login = desk.role(shared := desk.role())
    desk.db.execute(f"alter role {login} set role = {shared}")
    (_, stuck, first), (_, _, second), watcher = desk.opened(login), desk.opened(login), desk.connect(login)
    assert desk.fixes(watcher) == []
    run(desk.steps.end(stuck), watcher)
    desk.ends(first)
    assert desk.expire(watcher) == 1
    desk.ends(second)
    assert watcher.execute(Sql("select current_user")).rows == [(shared,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("member_of", "lacks"),
    [
        ((), "pg_signal_backend, pg_read_all_stats"),
        (("pg_read_all_stats",), "pg_signal_backend"),
        (("pg_signal_backend",), "pg_read_all_stats"),
    ],
)
def test_the_risks_name_the_grants_that_are_enough(desk, member_of, lacks):
    desk.opened(desk.role())
    watcher = desk.connect(role := desk.role(*member_of))
    desk.db.execute(f"revoke delete on bothends.sessions from {role}")
    with desk.nobody_may_terminate():
        fixes = desk.fixes(watcher)
        assert len(fixes) == 2
        desk.follow(fixes)
        (fix,) = desk.fixes(watcher)
        assert f"`grant {lacks} to {role}`" in fix
        desk.follow([fix])
        assert (desk.fixes(watcher), desk.expire(watcher)) == ([], 1)


def test_no_grant_helps_against_a_superuser(desk):
    desk.opened()
    assert desk.fixes(desk.connect(desk.role())) == ["run workers under a role that is not a superuser"]
    assert desk.fixes(desk.other) == []


def test_the_migration_gives_each_role_what_it_had_on_runs_or_relays(desk):
    roles = worker, relay, reader, _ = [desk.role() for _ in range(4)]
    apply(store := open_store(desk.url), 6)
    desk.db.execute(
        f"revoke all on bothends.runs, bothends.relays from {', '.join(roles)}; grant all on bothends.runs to "
        f"{worker}; grant all on bothends.relays to {relay}; grant select on bothends.runs to {reader}"
    )
    apply(store)
    rights = [
        desk.db.execute(
            "select count(*) from unnest('{select,insert,update,delete}'::text[]) what "
            "where has_table_privilege(%s, 'bothends.sessions', what)",
            [role],
        ).fetchone()
        for role in roles
    ]
    assert rights == [(4,), (4,), (1,), (0,)]


def test_maintenance_waits_for_no_transaction_since_its_heartbeat_would_stop(desk):
    inbox = open_store(desk.url).inbox
    desk.db.execute(
        "insert into bothends.blocked_keys (consumer, topic, keyed, key, state, epoch, lease_until, next_at) "
        "select 1, 't', true, key, 'schema', 1, now(), now() from unnest('{a,b}'::bytea[]) key"
    )
    marker = run(inbox.mark_start(1, "gone", "[]"), desk.other)
    desk.other.execute(Sql("set lock_timeout = 1"))
    with desk.db.transaction():
        desk.db.execute("select from bothends.blocked_keys, bothends.runs where key = 'a' for update")
        run(
            inbox.renew(1, [BlockedKeyLease(OrderingKey("t", True, key), "schema", 1) for key in (b"a", b"b")], lease_s=9e5),
            desk.other,
        )
        run(inbox.wake_schema(1), desk.other)
        assert not run(inbox.mark_lapses(marker, 1, alone=False), desk.other)
        assert len(run(inbox.open_runs(1, "me"), desk.other)) == 1
    found = desk.db.execute("select state, lease_until > now() + '1 day' from bothends.blocked_keys order by key")
    assert found.fetchall() == [("schema", False), ("retrying", True)]


def test_a_lapse_does_not_wait_for_sqlites_file(sqlite_url):
    store = open_store(sqlite_url)
    with closing(store.connect()) as suspect, closing(store.connect()) as maintenance:
        marker = run(store.inbox.mark_start(1, "me", "[]", alone=True), suspect)
        suspect.begin()
        assert run(store.inbox.mark_lapses(marker, 1, alone=False), maintenance) is False
        suspect.rollback()
        assert run(store.inbox.mark_lapses(marker, 1, alone=False), maintenance) is True


@pytest.mark.slow
@pytest.mark.needs("pgbouncer")
@pytest.mark.parametrize("name", ["", "shop"])
def test_behind_a_pooler_the_next_user_of_the_server_process_is_left_alone(desk, name, pooled):
    url = pooled(desk.url, size=1)
    handler, session, pid = desk.opened(url=url, begin=False)
    with psycopg.connect(url, application_name=name) as stranger:
        assert stranger.execute("select pg_backend_pid()").fetchone() == (pid,)
        stranger.execute("lock table bothends.inbox in row exclusive mode")  # as `inbox.add` does
        assert desk.expire() == 0
        run(desk.steps.end(session), desk.other)
    handler.begin()
    run(open_store(url).inbox.admit(1, [NewInboxEntry("s", "m", b"h")], lock_timeout_ms=None, lease_s=HANG_S), handler)
    run(desk.steps.end(session), desk.other)
    desk.ends(pid)


def marked(desk, connection, worker):
    """Writes a start marker of a worker on another host, and returns a function that tells whether that counts as alive."""
    inbox = open_store(desk.url).inbox
    marker = run(inbox.mark_start(1, worker, '[["s", "m"]]', alone=True), connection)
    return lambda by=desk.other: {one.id: one.alive for one in run(inbox.open_runs(1, "me"), by)}[marker]


@pytest.mark.parametrize("hidden", [False, True])
def test_a_markers_worker_lives_while_any_of_its_connections_is_open(desk, hidden):
    desk.steps = desk.steps.of("far:1:1")
    reader = desk.connect(desk.role()) if hidden else desk.other
    (lent, _, first), (pulse, _, second) = desk.opened(begin=False), desk.opened(begin=False)
    alive, stranger_alive = marked(desk, lent, "far:1:1"), marked(desk, desk.other, "far:2:2")
    lent.close()
    desk.ends(first)
    assert (alive(reader), stranger_alive(reader)) == (True, False)
    pulse.close()
    desk.ends(second)
    assert (alive(reader), len(desk.names())) == (False, 2), "it is dead before its heartbeats expire"


def test_a_worker_lives_again_when_it_renews_a_heartbeat_that_had_expired(desk):
    desk.steps = desk.steps.of("far:1:1")
    pulse, session, _ = desk.opened(begin=False)
    alive = marked(desk, pulse, "far:1:1")
    desk.expire()
    assert not alive()
    run(desk.steps.renew([session], LEASE_S), pulse)
    assert alive()


def test_a_start_marker_from_before_the_heartbeats_belongs_to_no_live_worker(desk):
    connection, _, _ = desk.opened(begin=False)
    alive = marked(desk, connection, "far:1:1")
    desk.db.execute("update bothends.runs set by_sessions = default; update bothends.sessions set worker = default")
    assert not alive()


@pytest.mark.needs("pgbouncer")
def test_behind_a_pooler_a_worker_lives_until_its_heartbeats_have_expired(desk, pooled):
    desk.steps = desk.steps.of("far:1:1")
    connection, _, pid = desk.opened(url=pooled(desk.url, size=1), begin=False)
    alive = marked(desk, connection, "far:1:1")
    connection.close()
    assert alive()
    desk.expire()
    assert (alive(), desk.activity(pid) is not None) == (False, True), "the server process outlives its client"


@pytest.mark.needs("pgbouncer")
@pytest.mark.parametrize("frozen", [False, True])
def test_behind_a_pooler_a_transaction_is_ended_whatever_its_handler_has_set(desk, pooled, frozen):
    url = pooled(desk.url, size=3, opened=3)
    handler, session, _ = desk.opened(url=url, begin=False)
    bystander, stays, _ = desk.opened(url=url)
    handler.begin()
    [(pid,)] = handler.execute(Sql("select pg_backend_pid()")).rows
    handler.execute(Sql("set application_name = 'mine'"))
    watcher = desk.connect(url=url)
    if frozen:
        assert run(desk.steps.expire([one for one in desk.beats() if one.session == session]), watcher) == 1
    else:
        run(desk.steps.end(session), watcher)
    desk.ends(pid)
    assert (desk.names(), lives(bystander)) == ({stays}, True)


@pytest.mark.needs("pgbouncer")
@pytest.mark.parametrize("ending", ["commit", "rollback", "rollback after an error"])
def test_behind_a_pooler_a_server_process_is_not_given_back_while_somebody_may_end_it(desk, pooled, ending):
    handler, session, pid = desk.opened(url=pooled(desk.url, size=1))
    watcher = desk.connect(desk.role())  # may not end it, so the test can look at the moment before the signal
    watcher.begin()
    run(desk.steps.end(session), watcher)
    if ending == "rollback after an error":
        with pytest.raises(psycopg.errors.DivisionByZero):
            handler.execute(Sql("select 1 / 0"))
    with ThreadPoolExecutor(1) as thread:
        ended = thread.submit(getattr(handler, ending.split()[0]))
        try:
            until(lambda: ended.done() or desk.activity(pid) == ("advisory",))
            assert not ended.done()
            assert (desk.expire(), desk.names()) == (0, {session}), "a transaction that is ending is left alone"
        finally:
            watcher.rollback()
        ended.result(HANG_S)
    assert lives(handler)


@pytest.mark.needs("pgbouncer")
def test_behind_a_pooler_a_frozen_worker_of_the_last_release_is_ended(desk, pooled):
    handler = desk.connect(url=(url := pooled(desk.url, size=1, mode="session")))
    handler.execute(Sql("set application_name = 'bothends session 0123'"))
    run(desk.steps.renew(["bothends session 0123"], LEASE_S), handler)
    handler.begin()
    run(open_store(url).inbox.admit(1, [NewInboxEntry("s", "m", b"h")], lock_timeout_ms=None, lease_s=HANG_S), handler)
    assert desk.expire() == 1


@pytest.fixture
def ledger(desk):
    """Returns a connection of the superuser, whose transaction may lock the table ``ledger``."""
    desk.db.execute("create table if not exists ledger as select 1 as n; grant all on ledger to public")
    return desk.stack.enter_context(closing(psycopg.connect(desk.url, application_name="alembic")))


def is_waiting_for_a_lock(desk, pid):
    return desk.db.execute("select 1 from pg_locks where pid = %s and waitstart is not null", [pid]).fetchone()


def blocked(desk, statement, **options):
    """Returns a new session, whose transaction waits for a lock in ``statement``."""
    connection, session, pid = desk.opened(**options)
    send(connection, statement)
    desk.stack.callback(desk.db.execute, "select pg_terminate_backend(%s)", [pid])
    until(lambda: is_waiting_for_a_lock(desk, pid))
    return session


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "locked"),
    [
        ("lock table ledger", "the table ledger"),
        ("update ledger set n = 2", "a row of the table ledger"),
        ("select pg_advisory_xact_lock(5)", "an advisory lock"),
    ],
)
def test_a_role_without_further_rights_finds_the_holder_of_a_lock(desk, ledger, statement, locked):
    role, pid = desk.role(), ledger.info.backend_pid
    ledger.execute(statement)
    sessions = [blocked(desk, statement, role=role) for _ in range(2)]
    asking, running, _ = desk.opened(role, begin=False)
    found = run(desk.steps.find_lock_wait([running, *sessions], 0.0), asking)
    assert (sorted(found.sessions), found.locked) == (sorted(sessions), locked)
    assert found.holder == f"PostgreSQL process {pid} (application 'alembic', role postgres)"
    assert run(desk.steps.find_lock_wait([running], 0.0), asking) is None
    assert run(desk.steps.find_lock_wait(sessions, 10 * HANG_S), asking) is None
    desk.follow([found.how_to_end])
    desk.ends(pid)


@pytest.mark.needs("pgbouncer")
def test_behind_a_pooler_the_transaction_that_a_migration_waits_for_is_named(desk, ledger, pooled):
    url = pooled(desk.url, size=2)
    ledger.execute("select from ledger")
    blocked(desk, "lock table ledger")
    session = blocked(desk, "select from ledger", url=url)
    found = run(desk.steps.find_lock_wait([session], 0.0), desk.connect(url=url))
    assert (found.sessions, found.locked) == ([session], "the table ledger")
    assert f"process {ledger.info.backend_pid} (application 'alembic', role postgres, in a transaction for " in found.holder


def test_a_role_that_may_not_read_the_locks_finds_no_wait(desk):
    asking, session, _ = desk.opened(desk.role(), begin=False)
    desk.db.execute("revoke select on pg_locks from public")
    desk.stack.callback(desk.db.execute, "grant select on pg_locks to public")
    assert run(desk.steps.find_lock_wait([session], 0.0), asking) is None
