"""The application of the case ``provider``: each event is charged at a provider, with the default policy."""

from __future__ import annotations

import os
import urllib.error
import urllib.request
from typing import Any

import psycopg

from bothends import NOT_DONE, Context, NotDone, Retry, Service, Unavailable
from tests.acceptance.shop import TOPIC, Moved, book

service = Service("prove")
ledger = service.consumer("ledger", topic=TOPIC, owner="team-proof", retry=Retry(unavailable=[OSError]))
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def ask(method: str, id: str) -> str | NotDone:
    try:
        with _OPENER.open(urllib.request.Request(f"{os.environ['PROVE_PROVIDER']}/{id}", method=method), timeout=10) as answer:
            return str(answer.read().decode())
    except urllib.error.HTTPError as error:
        if error.code == 404:
            return NOT_DONE
        raise Unavailable("provider") from error


@ledger.handle(Moved, effects=True)
def charge(e: Moved, ctx: Context[psycopg.Connection[Any]]) -> None:
    ctx.once("charge", lambda id: ask("POST", id), key=ctx.message.id, result=str, if_unknown=lambda id: ask("GET", id))
    ctx.begin()
    book(e.key, e.note, ctx)
