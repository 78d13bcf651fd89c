"""The application that runs on the hosts. Each effect is a row without a unique constraint, so a repetition shows."""

import socket
import time
from dataclasses import dataclass
from pathlib import Path

from bothends import Service, command, event

TABLES = """
create table orders (number int, customer int, at timestamptz default clock_timestamp());
create table effects (id serial, number int, host text, at timestamptz default clock_timestamp());
"""
HOLDING, GO_ON = "holding", "go-on"
"""Files in the working folder. A held handler writes its host's name into the first, and waits for the second."""

shop = Service("shop", replies="shop.replies")


@event("order.placed", key="customer", topic="orders")
@dataclass(frozen=True)
class Placed:
    number: int
    customer: int
    held: bool = False


@command("order.reserve", receiver="shop")
@dataclass(frozen=True)
class Reserve:
    number: int
    held: bool = False


@event("order.reserved")
@dataclass(frozen=True)
class Reserved:
    number: int


def take_effect(execute, number: int, held: bool) -> None:
    execute("insert into effects (number, host) values (%s, %s)", (number, socket.gethostname()))
    if held:
        Path(HOLDING).write_text(socket.gethostname())
        while not Path(GO_ON).exists():
            time.sleep(0.05)


@shop.consumer("stock", owner="tests", timeout_s=600).handle(Placed)
def book(placed: Placed, ctx) -> None:
    take_effect(ctx.connection.execute, placed.number, placed.held)


@shop.consumer("reservations", owner="tests", timeout_s=600).handle(Reserve)
def reserve(request: Reserve, ctx) -> None:
    take_effect(ctx.connection.execute, request.number, request.held)
    ctx.reply(Reserved(request.number))
