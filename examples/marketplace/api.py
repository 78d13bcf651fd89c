"""The HTTP side of orders: `uvicorn marketplace.api:app`."""

import os

from fastapi import FastAPI, HTTPException
from sqlalchemy import create_engine
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import sessionmaker

from bothends import PayloadConflict, ReplyTimeout

from .events import AuthorizeCard, CancelRequested, CardDecided, Line, OrderPlaced
from .orders import Order, orders, place

Session = sessionmaker(create_engine(os.environ["BOTHENDS_ORDERS_DATABASE_URL"]))
app = FastAPI()


@app.put("/orders/{order_id}", status_code=201)
def place_order(order_id: str, customer: str, city: str, lines: list[Line]) -> dict[str, str]:
    """Takes an order. The customer's side names it, so it may repeat a request that was not answered."""
    try:
        with Session.begin() as session:  # commits here, before the answer
            place(session, OrderPlaced(order_id, customer, city, lines))
    except IntegrityError:
        pass  # repeated: the order is there, and so is its event
    return read_order(order_id)


@app.put("/authorizations/{id}")
async def authorize_card(id: str, card: str, cents: int) -> CardDecided:
    """Asks payments while the customer waits. A repeated request gets the first one's answer."""
    try:
        return await orders.ask_async(AuthorizeCard(card, cents), reply=CardDecided, timeout_s=5, id=id, expires=False)
    except ReplyTimeout as error:
        raise HTTPException(504, "payments has not answered yet: repeat the request") from error
    except PayloadConflict as error:
        raise HTTPException(422, f"{id} is the id of another authorization") from error


@app.delete("/orders/{order_id}", status_code=202)
def cancel_order(order_id: str) -> dict[str, str]:
    """Asks the saga to cancel. The order's status will show what it has decided."""
    order = read_order(order_id)
    if order["status"] == "completed":
        raise HTTPException(409, f"the time to cancel {order_id} is over")
    if order["status"] in ("placed", "paid"):
        with Session.begin() as session:
            orders.outbox.add(session, CancelRequested(order_id, "customer"))
    return order


@app.get("/orders/{order_id}")
def read_order(order_id: str) -> dict[str, str]:
    with Session() as session:
        order = session.get(Order, order_id)
    if order is None:
        raise HTTPException(404, f"there is no order {order_id}")
    return {"id": order.id, "status": order.status, "courier": order.courier or ""}
