"""``consumers drop``, and what the other commands say about messages that wait."""

from contextlib import closing

import pytest

from tests.cli import erasing
from tests.cli.erasing import Shop
from tests.cli.test_erase import KEY, url  # noqa: F401
from tests.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def shop(bothends, url):  # noqa: F811
    limited = erasing.APP.replace("import Permanent", "import Limit, Permanent")
    limited = limited.replace('consumer("addresses"', 'consumer("addresses", limit=Limit("each", rate="1/h", by="text")')
    limited = limited.replace('consumer("greeter"', 'consumer("greeter", retry=Retry(by="text")')
    with closing(Shop(bothends, url, app=limited)) as found:
        yield found


def test_a_backlog_is_dropped_beside_a_running_worker(shop, bothends):
    with shop.working():
        for text in ("acme", "other"):
            for number in range(3):
                shop.add(shop.code.Moved(f"{text}-{number}", text, 1))
        shop.wait_for("parked", 4)
    waiting_key = bytes(shop.shelf.sql("select key from {s}.parked")[0][0]).decode()  # keys run in any order
    assert "consumers drop shop.addresses" in bothends("keys", "skip", waiting_key, "--consumer", "addresses", "--yes")
    said = " ".join(bothends("consumers", "reset", "addresses", "--to", "latest", "--yes").split())
    assert "4 messages wait in the database, and will still run; `bothends consumers drop shop.addresses" in said

    drop = ("consumers", "drop", "addresses", "--value")
    assert "none of the 4 waiting messages has this value" in bothends(*drop, "akme")
    assert "2 messages would be dropped" in bothends(*drop, "acme", "--dry-run")
    assert "still in the broker" in bothends.out
    bothends(*drop, "acme", status=2)
    assert (shop.count("parked"), [verb for _, verb, _, _ in shop.shelf.audits()]) == (4, ["consumers reset"])
    with shop.working():
        report = bothends.json(*drop, "acme", "--yes", "--by", "anna", "--reason", "a mistake")
        bothends("limits", "set", "each", "--rate", "100/s", "--yes")
        until(lambda: shop.count("parked") == 0)
    assert (report["dropped"], report["left"], report["matched"]) == (2, {}, {"each": 2})
    assert sorted(shop.code.handled) == ["acme", "other", "other", "other"]
    assert shop.shelf.audits()[1] == ("anna", "consumers drop", "value acme of shop.addresses", "a mistake")


def test_erasing_leaves_no_value_in_a_wait_queue_a_circuit_or_the_audit(shop, bothends):
    with shop.working():
        shop.add(shop.code.Greet(KEY, "Elm-Street-7", "not sent"))
        for version in (1, 2):
            shop.add(shop.code.Moved(KEY, KEY, version))
        shop.wait_for("parked", 2)
        shop.wait_for("outages")
        assert bothends.json("consumers", "drop", "addresses", "--value", KEY, "--yes")["dropped"] == 1
        shop.add(shop.code.Moved(KEY, KEY, 3))
        shop.wait_for("parked", 2)
    assert shop.erase(KEY, "--unhandled")["erased"]
    assert (shop.tables_with(KEY), shop.tables_with("Elm-Street-7")) == ({"sequences"}, set())
