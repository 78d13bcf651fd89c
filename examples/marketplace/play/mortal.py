"""The services as `make marketplace` runs them: in processes that are killed on purpose. The services know nothing of this."""

import os
import signal
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from bothends import Context, Service

from ..events import OrderPlaced
from ..saga import EXPRESS
from ..services import analytics, catalogue, delivery, inventory, orders, payments

DEATHS = Path(os.environ.get("MARKETPLACE_DEATHS", "deaths"))

EXPRESS["figueres"] = timedelta(seconds=1)  # the play cannot wait for half an hour

# A second producer of the events of orders, as a script would be that repeats a day from its files.
again = Service("again", source="orders")

# Usually a message is set aside after two deaths of its process, since it may be what kills it. Here it never is.
for service in (analytics, catalogue, delivery, inventory, orders, payments):
    for consumer in service.consumers.values():
        consumer.retry = replace(consumer.retry, crashes=None)


def die(event: object, ctx: Context[Any], call_next: Callable[..., Any]) -> Any:
    """Ends the process as by `kill -9`, before the handler, or between its last statement and the commit."""
    die_if_due(event, "before")
    result = call_next(event, ctx)
    die_if_due(event, "inside")
    return result


def die_if_due(event: object, moment: str) -> None:
    """A file in the folder of deaths is a death that is due, once."""
    if isinstance(event, OrderPlaced) and (death := DEATHS / f"{event.order_id}.{moment}").exists():
        death.unlink()
        os.kill(os.getpid(), signal.SIGKILL)


inventory.middleware = (die,)
