"""Catalogue: what the shop's pages say is available."""

from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker

from bothends import Context, Service

from .events import StockUpdated


class Base(DeclarativeBase): ...


class Product(Base):
    __tablename__ = "products"
    name: Mapped[str] = mapped_column(primary_key=True)
    available: Mapped[int]


catalogue = Service("catalogue", session_factory=sessionmaker())
products = catalogue.consumer("products", owner="team-shop")


@products.handle(StockUpdated)
def show(stock: StockUpdated, ctx: Context[Session]) -> None:
    # Events of one product come in order, so the last one is right.
    ctx.session.merge(Product(name=stock.product, available=stock.after))
