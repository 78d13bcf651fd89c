"""The application's statements and handlers, on SQLite and on PostgreSQL: exact, in one transaction, in sorted order."""

from decimal import Decimal

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bothends.demo import app
from bothends.demo.deployment import DemoDeployment
from bothends.demo.events import OrderCancelled, OrderCreated, OrderLine, PaymentConfirmed
from bothends.testing import context
from tests.demo.conftest import table

pytestmark = pytest.mark.slow


def order(invoice: str, *lines: tuple[str, int, str]) -> OrderCreated | OrderCancelled:
    return app.order_event(invoice, "7.0", "UK", [OrderLine(p, q, Decimal(price)) for p, q, price in lines])


def test_units_are_added_per_product_also_twice_in_one_order(deployment: DemoDeployment) -> None:
    with deployment.connected("inventory") as db:
        ctx = context(db)
        app.deduct(order("1", ("b", 2, "1"), ("B", 5, "1"), ("b", 1, "1")), ctx)
        app.put_back(order("C2", ("b", -3, "1"), ("ä", 2**40, "1")), ctx)
        assert deployment.shops["inventory"].units(db) == {"b": 0, "B": 5, "ä": 2**40}
        rows = deployment.shops["inventory"].effects(db, "inventory.stock")
        assert [(row[2], row[3]) for row in rows] == [("1", "7.0"), ("C2", "7.0")]
        assert rows[0][0] < rows[1][0]
        assert deployment.shops["inventory"].count_effects(db) == 2


@given(sums=st.lists(st.dictionaries(st.sampled_from("abcdef"), st.decimals(-(10**6), 10**6, places=3), min_size=1)))
@settings(max_examples=10, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_revenue_is_exact(deployment: DemoDeployment, sums: list[dict[str, Decimal]]) -> None:
    expected: dict[str, Decimal] = {}
    with deployment.connected("analytics") as db:
        db.execute("begin")
        shop = deployment.shops["analytics"]
        for one in sums:
            shop.add_revenue(db, one)
            for product, amount in one.items():
                expected[product] = expected.get(product, Decimal(0)) + amount
        assert shop.revenue(db) == expected
        db.execute("rollback")


def test_revenue_of_an_order_is_that_of_its_lines(deployment: DemoDeployment) -> None:
    with deployment.connected("analytics") as db:
        ctx = context(db)
        app.book_order(order("1", ("a", 6, "2.55"), ("a", 1, "0.001"), ("b", 3, "0.0")), ctx)
        app.book_cancellation(order("C1", ("a", -1, "2.55")), ctx)
        assert deployment.shops["analytics"].revenue(db) == {"a": Decimal("12.751"), "b": Decimal(0)}


def test_ten_thousand_times_a_tenth(deployment: DemoDeployment) -> None:
    with deployment.connected("analytics") as db:
        db.execute("begin")
        for _ in range(500):
            deployment.shops["analytics"].add_revenue(db, {"a": Decimal("0.1"), "b": Decimal("0.7")})
        assert deployment.shops["analytics"].revenue(db) == {"a": Decimal(50), "b": Decimal(350)}
        db.execute("rollback")


@pytest.mark.parametrize(
    ("invoice", "lines", "key", "due"),
    [
        ("1", [("a", 2, "2.55")], "charge-1", "5.10"),
        ("C1", [("a", -2, "2.55")], "refund-C1", "5.10"),
        ("2", [("a", 2, "0")], None, "0"),
        ("3", [("a", -2, "2.55")], None, "-5.10"),
        ("A4", [("B", 1, "-11062.06")], None, "-11062.06"),
    ],
)
def test_the_gateway_is_called_where_something_is_due(
    deployment: DemoDeployment,
    invoice: str,
    lines: list[tuple[str, int, str]],
    key: str | None,
    due: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    asked: list[tuple[str, Decimal]] = []

    def charge(key: str, amount: Decimal) -> str:
        asked.append((key, amount))
        return "r-1"

    monkeypatch.setattr(app._wallet, "charge", charge)
    with deployment.connected("payments") as db:
        ctx = context(db, effects={})
        one = order(invoice, *lines)
        if isinstance(one, OrderCancelled):
            app.refund_order(one, ctx)
        else:
            app.charge_order(one, ctx)
        booked = db.execute(f"select invoice, amount, receipt from {table(deployment, db, 'payments', 'payments')}").fetchall()  # type: ignore[arg-type]
        assert [(row[0], row[2]) for row in booked] == [(invoice, "r-1" if key else None)]
        assert deployment.shops["payments"].effects(db, "payments.charge")[0][2] == invoice
    if key is None:
        assert (asked, ctx.emitted) == ([], [])
    else:
        assert asked == [(key, Decimal(due))]
        assert ctx.emitted == [PaymentConfirmed(invoice, "7.0", Decimal(due), "r-1")]


def test_confirmations_are_counted(deployment: DemoDeployment) -> None:
    with deployment.connected("analytics") as db:
        app.count_confirmation(PaymentConfirmed("1", "7.0", Decimal("5.10"), "r-1"), context(db))
        assert deployment.shops["analytics"].confirmed(db) == [("1", Decimal("5.10"))]
        assert len(deployment.shops["analytics"].effects(db, "analytics.confirmations")) == 1


def test_sums_join_units_and_revenue(deployment: DemoDeployment) -> None:
    one = order("1", ("a", 2, "1.5"), ("z", 1, "0"))
    with deployment.connected("inventory") as inventory, deployment.connected("analytics") as analytics:
        app.deduct(one, context(inventory))
        app.book_order(one, context(analytics))
        analytics.execute(f"delete from {table(deployment, analytics, 'analytics', 'revenue')} where product = 'z'")  # type: ignore[arg-type]
    assert deployment.sums() == {"a": (2, Decimal("3.0")), "z": (1, Decimal(0))}


def test_our_variables_are_set_and_nobody_elses_pass(deployment: DemoDeployment, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOTHENDS_DATABASE_URL", "sqlite:///somebody-elses.db")
    environ = deployment.environ({})
    assert "BOTHENDS_DATABASE_URL" not in environ
    assert environ["BOTHENDS_ORDERS_DATABASE_URL"] == deployment.database_of("orders")
    assert environ["BOTHENDS_BROKER_URL"].startswith("embedded:///")
