"""The promises, with several relays and several workers, in whatever order things happen. ``make models`` runs many more."""

from __future__ import annotations

import pytest
from hypothesis.stateful import run_state_machine_as_test

from tests.conftest import fresh_database
from tests.engine.models.grounds import PostgresqlGround
from tests.engine.models.in_flight import PARTITIONS, Threads
from tests.engine.models.lending import Loans
from tests.engine.models.relays import Relays, RelaysOnPostgresql
from tests.engine.models.resends import Resends
from tests.engine.models.running import settings_for
from tests.engine.models.several import After
from tests.engine.models.workers import HungHandler, LostAnswers, Workers


@pytest.mark.slow
def test_each_message_in_flight_has_one_thread() -> None:
    run_state_machine_as_test(Threads, settings=settings_for(100))


def test_a_retry_begins_when_the_claimed_record_of_its_key_is_dropped() -> None:
    model = Threads()
    model.begin(threads=1, acknowledged_first=False, banded=False, poll=[(PARTITIONS[0], b"a")])
    model.others_claim({0}, [0, 0, 0, 0])
    model.lease("t", b"a", [])
    assert not model.has_request
    model.revoke(PARTITIONS[0], True, [])
    assert model.has_request


@pytest.mark.slow
def test_each_connection_has_one_borrower_and_none_starves() -> None:
    run_state_machine_as_test(Loans, settings=settings_for(100))


def test_several_relays_keep_the_promises() -> None:
    run_state_machine_as_test(Relays, settings=settings_for(50))


@pytest.mark.slow
def test_relays_keep_what_they_publish_and_no_resent_event_can_run_late() -> None:
    run_state_machine_as_test(Resends, settings=settings_for(25))


@pytest.mark.slow
def test_several_workers_keep_the_promises() -> None:
    run_state_machine_as_test(Workers, settings=settings_for(50))


@pytest.mark.slow
def test_workers_keep_them_when_the_answers_to_their_calls_are_lost() -> None:
    run_state_machine_as_test(LostAnswers, settings=settings_for(5))


@pytest.mark.slow
def test_workers_beside_a_handler_that_never_returns() -> None:
    run_state_machine_as_test(HungHandler, settings=settings_for(3, steps=10))


@pytest.mark.slow
def test_several_relays_keep_them_on_postgresql(postgresql_url: str) -> None:
    with fresh_database(postgresql_url) as url:
        PostgresqlGround.url = url
        run_state_machine_as_test(RelaysOnPostgresql, settings=settings_for(5, steps=30))


@pytest.mark.slow
def test_the_model_notices_events_that_stay_in_the_order_of_add(pg_database: str) -> None:
    PostgresqlGround.url = pg_database
    model = RelaysOnPostgresql()
    model.begin(seed=0, then="hold", batch=16, relays=1, events=[])
    model.ground.own.driver.execute("alter table bothends.outbox disable trigger outbox_at_commit")
    model.overtake("k1", 0, After([], 0.0, 0, 1))
    with pytest.raises(AssertionError, match="was published before"):
        model.teardown()
