"""Before an operator forgets or resets a consumer, the hint and the command have said what that can repeat."""

import pytest

from bothends.brokers import open_broker
from bothends.brokers.contract import Outgoing
from bothends.errors import PositionLost
from bothends.message import RecordPosition
from bothends.stores.troubles import note_stop
from bothends.testing.conformance.members import publish
from tests.admin.shelf import Shelf
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

LOYALTY = "inventory.loyalty"
TWICE = "a second time"


@pytest.fixture
def rolled_back(bothends: Cli, shelf: Shelf) -> None:
    """A consumer has handled one event, and is no longer declared. A second event waits for it."""
    bothends("topics", "create")
    shelf.inbox("m1", "p", consumer=LOYALTY)
    shelf.sql("update {s}.consumers set seen_at = {ago:hour_s}", hour_s=3_600)
    broker = open_broker("embedded:///events.db")
    publish(broker, [Outgoing("orders.events", b"k", b"{}", [])])
    for partition in (0, 1):
        broker.set_position(LOYALTY, RecordPosition("orders.events", partition, 0))
    broker.close()


@pytest.mark.usefixtures("rolled_back")
def test_after_a_rollback_health_advises_to_keep_the_consumer(bothends: Cli) -> None:
    [fix] = [one["fix"] for one in bothends.json("health", status=1)["findings"] if one["where"] == LOYALTY]
    harmless, _, destructive = fix.partition("`bothends consumers forget")
    assert "If a rollback removed it, keep it" in harmless
    assert TWICE in destructive


@pytest.mark.usefixtures("rolled_back")
def test_status_says_what_the_return_of_a_forgotten_consumer_repeats(bothends: Cli) -> None:
    _, consequence = bothends("status").split(f"bothends consumers forget {LOYALTY}")
    assert TWICE in consequence


@pytest.mark.usefixtures("rolled_back")
@pytest.mark.parametrize(("options", "status"), [(["--dry-run"], 0), ([], 2), (["--yes"], 0), (["--yes", "--json"], 0)])
def test_forget_says_what_a_return_repeats_even_if_it_does_not_ask(bothends: Cli, options: list[str], status: int) -> None:
    bothends("consumers", "forget", LOYALTY, *options, status=status)
    assert f"if a later release declares {LOYALTY} again" in bothends.err
    assert "it continues where it stopped" in bothends.err
    assert TWICE in bothends.err


@pytest.mark.parametrize(
    ("resume", "options"), [(None, "--to earliest"), (7, "--topic orders.events --partition 1 --to 7")], ids=["start", "gap"]
)
def test_health_suggests_the_same_reset_as_the_error(bothends: Cli, shelf: Shelf, resume: int | None, options: str) -> None:
    """A reset to the earliest record would rewind every partition, and then stop at the same gap."""
    bothends("topics", "create")
    shelf.consumer()
    error = PositionLost("orders.events", 1, position=5, low=0, high=9, what="records were deleted", resume=resume)
    note_stop(shelf.store, "inventory.stock", error)
    [finding] = bothends.json("health", status=1)["findings"]
    assert str(error).endswith(f"--dry-run counts them. To continue, run: bothends consumers reset CONSUMER {options}")
    assert f"`bothends consumers reset inventory.stock {options}`" in finding["fix"]
    assert "--dry-run" in finding["fix"]
