"""``survives_every_crash`` with a team's own fixtures of SQLAlchemy, psycopg and sqlite3."""

import pytest

pytestmark = pytest.mark.slow

FIXTURES = """
    import os, sqlite3, types, psycopg, pytest
    from sqlalchemy import StaticPool, create_engine, text
    from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

    pytest_plugins = ["bothends.explorer.pytest_plugin"]

    class Base(DeclarativeBase): ...

    class Order(Base):
        __tablename__ = "orders"
        id: Mapped[int] = mapped_column(primary_key=True)
        cents: Mapped[int]
        paid: Mapped[bool]

    @pytest.fixture(params=[os.environ["DATABASE_URL"].replace("postgresql:", "postgresql+psycopg:"), "sqlite://"])
    def session(request):
        engine = create_engine(request.param, poolclass=StaticPool)
        with engine.connect() as connection, connection.begin() as outer:
            Base.metadata.create_all(connection)
            with Session(connection) as session:
                yield session
            outer.rollback()

    @pytest.fixture
    def order(session):
        session.add(order := Order(id=9, cents=100, paid=False))
        session.flush()
        return order

    def add_fee(session, order):
        order.cents += 5

    def add_fee_once(session, order_id):
        session.execute(text("update orders set cents = cents + 5, paid = true where id = :id and not paid"), {"id": order_id})

    def test_found(survives_every_crash, session, order):
        with pytest.raises(pytest.fail.Exception, match="cents is 110 instead of 105"):
            survives_every_crash(add_fee, [(session, order)])
        assert session.scalar(text("select cents from orders where id = 9")) == order.cents == 100

    def test_within_containers(survives_every_crash, session):
        session.add(order := Order(id=9, cents=100, paid=False))

        def add_fees(work, orders):
            for one in orders:
                one.cents += 5
            work.session.commit()

        with pytest.raises(pytest.fail.Exception, match="cents is 110 instead of 105"):
            survives_every_crash(add_fees, [(types.SimpleNamespace(session=session), [order])])

    def test_silent(survives_every_crash, session, order):
        def fee_is_added():
            assert session.get(Order, 9).cents == 105

        survives_every_crash(add_fee_once, [(session, 9)], invariant=fee_is_added)
        add_fee_once(session, 9)

    def test_a_connection(survives_every_crash):
        url = os.environ["DATABASE_URL"]
        db = sqlite3.connect(":memory:") if url.startswith("sqlite") else psycopg.connect(url)
        db.execute("create table visits (n integer)")
        db.execute("insert into visits values (1)")

        def visit():
            db.execute("update visits set n = n + 1")
            db.commit()

        with pytest.raises(pytest.fail.Exception, match="n is 3 instead of 2"):
            survives_every_crash(visit)
        assert db.execute("select n from visits").fetchall() == [(1,)]
        db.close()
"""


@pytest.mark.parametrize(("name", "cases"), [("found", 2), ("within_containers", 2), ("silent", 2), ("a_connection", 1)])
def test_the_fixture_starts_from_uncommitted_rows_and_leaves_them(folder, name, cases):
    folder.write("test_fees.py", FIXTURES)
    done = folder.run("pytest", "-q", "-p", "no:django", "-p", "no:cacheprovider", "-p", "no:randomly", "-k", f"test_{name}")
    assert f"{cases} passed" in done.stdout, done.stdout
    assert done.returncode == 0, done.stdout
