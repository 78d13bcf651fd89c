"""After handlers have run, the objects in the test's SQLAlchemy sessions show what the handlers wrote."""

from contextlib import closing
from typing import Any

import pytest
from sqlalchemy import ForeignKey, select, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship, selectinload, sessionmaker

from bothends import Context, Service
from bothends.testing import Harness, Scenario
from tests.testing.shops import OrderPlaced


class Base(DeclarativeBase):
    pass


class Member(Base):
    __tablename__ = "members"
    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[int]
    loans: Mapped[list["Loan"]] = relationship(lazy="raise", order_by="Loan.id")


class Loan(Base):
    __tablename__ = "loans"
    id: Mapped[int] = mapped_column(primary_key=True)
    member_id: Mapped[int] = mapped_column(ForeignKey("members.id"))


def library() -> Service:
    service = Service("library", session_factory=sessionmaker())

    @service.consumer("stats").handle(OrderPlaced)
    def count(order: OrderPlaced, ctx: Context[Session]) -> None:
        ctx.session.get_one(Member, 1).total += 1
        ctx.session.delete(ctx.session.get_one(Loan, 1))
        ctx.session.add(Loan(id=2, member_id=1))

    return service


def prepare(session: Session, service: Service) -> Member:
    """Commits member 1 with loan 1, member 2 and an event. Returns member 1 with the loans loaded."""
    Base.metadata.create_all(session.connection())
    session.add_all([Member(id=1, total=1, loans=[Loan(id=1)]), Member(id=2, total=1)])
    service.outbox.add(session, OrderPlaced("1"))
    session.commit()
    return session.scalars(select(Member).where(Member.id == 1).options(selectinload(Member.loans))).one()


def test_a_session_shows_the_handlers_writes_and_keeps_unflushed_changes(database_url: str) -> None:
    service = library()
    with Harness(service, database=database_url) as h:
        session = h.session()
        member = prepare(session, service)
        [loan] = member.loans
        other = session.get_one(Member, 2)
        other.total = 9
        h.settle()
        assert (other.total, list(session.dirty)) == (9, [other])
        session.expunge(other)
        assert session.get_one(Member, 1).total == 2
        assert session.get(Loan, loan.id) is None
    assert (member.total, [loan.id for loan in member.loans]) == (2, [2]), "nothing is expired"


@pytest.mark.parametrize("is_awaited", [True, False])
@pytest.mark.parametrize("commits", [True, False])
async def test_an_async_session_shows_the_handlers_writes(database_url: str, is_awaited: bool, commits: bool) -> None:
    service = library()
    async with Harness(service, database=database_url) as h:
        session = h.async_session()
        member: Any = await session.run_sync(prepare, service)
        [loan] = member.loans
        if commits:
            await session.commit()
        if is_awaited:
            await h.settle_async()
        else:
            h.settle()
        assert (member.total, [loan.id for loan in member.loans]) == (2, [2])
        assert session.in_transaction() is not commits
        assert await session.get(Loan, loan.id) is None
        assert await session.scalar(text("select total from members where id = 1")) == 2


def test_a_scenarios_session_shows_the_handlers_writes() -> None:
    service = library()
    with closing(Scenario(service)) as scenario:
        member = prepare(scenario.session(), service)
        assert scenario.run() == ["stats 1 processed"]
        assert member.total == 2
