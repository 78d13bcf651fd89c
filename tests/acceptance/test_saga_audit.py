"""The audit of the cases ``sagas-*`` sees what it is there for."""

from decimal import Decimal

from tests.acceptance.sagas import audit

INVOICES = {name: [{"StockCode": "mug", "Quantity": "2", "UnitPrice": "1.25"}] for name in "ab"}
ENDS = [("a", "confirmed"), ("b", "Charge TimedOut")]
LEDGER = [
    ("a", "Charge", "pounds", Decimal("2.50")),
    ("a", "Reserve", "mug", Decimal(2)),
    ("a", "Assign", "courier", Decimal(1)),
    ("b", "Charge", "pounds", Decimal("2.50")),
    ("b", "Refund", "pounds", Decimal("-2.50")),
]


def test_any_row_more_or_less_fails_the_audit() -> None:
    found = audit(INVOICES, ENDS, LEDGER)
    assert (found["ok"], found["pounds"], found["units"], found["late_successes_undone"]) == (True, "2.50", 2, 1)
    for row in LEDGER:
        assert audit(INVOICES, ENDS, [one for one in LEDGER if one != row])["wrong_sums"] == 1
        assert audit(INVOICES, ENDS, [*LEDGER, row])["wrong_sums"] == 1
    assert not audit(INVOICES, ENDS, LEDGER + LEDGER[-2:])["ok"]
    assert not audit(INVOICES, ENDS[:1], LEDGER)["ok"]
    assert not audit(INVOICES, ENDS * 2, LEDGER)["ok"]
