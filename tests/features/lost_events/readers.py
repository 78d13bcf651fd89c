"""Runs every reading command and asks every GET route. Both lists come from the product, so new ones are included."""

import json
import re
from contextlib import closing, contextmanager
from unittest.mock import patch

from starlette.testclient import TestClient

from bothends.service.application import observed
from bothends.web import backend
from bothends.web.access import DashboardAuthenticator, User
from bothends.web.dashboard import Dashboard
from bothends.web.routes import ROUTES
from tests.docs.command_line import commands
from tests.waiting import HANG_S

_TOKEN = "anna-0123456789abcdef"
_READ_NO_RECORDS = (
    "relay",
    "work",
    "run",
    "web",
    "init",
    "check",
    "demo",
    "plan",
    "contracts",
    "sagas show",
    "sagas check",
    "scheduled show",
    "schema sql",
    "topics resources",
)
_CHANGING = {"--yes", "--by"}
_MAY_FIND = ("health", "doctor", "topics check")
_OTHERS = (("dead list", ["--group", "fingerprint"]), ("dead list", ["--outbox"]), ("keys list", ["--outbox"]))
_RESEND = {"service": "shop", "since": "1h", "all_consumers": "true"}
_ACTIVE = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")


def strictly(text):
    """Reads JSON as other languages do, which know neither NaN nor infinity."""

    def refuse(word):
        raise AssertionError(f"{word} in {text[:200]}")

    return json.loads(text, parse_constant=refuse)


def reading_commands(arguments):
    """``arguments`` has, for each command that needs some, a list of them for each call."""
    for name, command in commands():
        name = name.removeprefix("bothends ")
        options = {option for one in command.params for option in one.opts}
        if {name, name.split()[0]}.isdisjoint(_READ_NO_RECORDS) and options.isdisjoint(_CHANGING):
            needs = any(one.param_type_name == "argument" and one.metavar != "APP" for one in command.params)
            yield from ((name, more) for more in (({"sagas list": [[]]} | arguments)[name] if needs else [[]]))
    yield from _OTHERS


def failed_commands(ends, arguments):
    """Returns what went wrong, as text and as JSON."""
    failed = []
    for name, more in reading_commands(arguments):
        for form in ([], ["--json"]):
            out = ends(*name.split(), *form, *more, status=None)
            if ends.status not in (0, int(name in _MAY_FIND)) or "error:" in ends.err[:6] or _ACTIVE.search(out):
                failed.append((name, ascii(more)[:200], form, ends.err[:300]))
            elif form:
                strictly(out)
    return failed


@contextmanager
def dashboard(ends):
    """Gives a client of a dashboard whose clock stands still, so that it reads the status once."""
    app = observed(ends.app.shop, ends.app.stock)
    with patch.object(backend, "QUERY_S", HANG_S), closing(backend.DashboardBackend(lambda: app, lambda: 0.0)) as made:
        access = DashboardAuthenticator({_TOKEN: User("anna", "operator")})
        yield TestClient(Dashboard(made, access), headers={"authorization": f"Bearer {_TOKEN}"})


def failed_routes(ends, values=(), by_path=()):
    """``values`` are sets of inputs. Each route is asked with each set that has all that it requires, or else once.
    ``by_path`` has those of routes that need their own. Without ``values``, only routes that require none are asked."""
    failed = []
    with dashboard(ends) as client:
        absent = ("/scheduled/event", "/sagas/instance")
        for route in (route for route in ROUTES if route.method == "GET" and not route.path.endswith(absent)):
            fields = route.takes.__struct_fields__
            required = set(fields[: len(fields) - len(route.takes.__struct_defaults__)])
            own = {"/resend": _RESEND, **dict(by_path)}.get(route.path.removeprefix("/api"))
            complete = [one for one in values if all(one.get(name) is not None for name in required)]
            fitting = [own] if own else complete if required else [{}]
            assert fitting or not values, f"no values for {route.path}"
            for one in fitting:
                query = {name: one[name] for name in own or required if f"{{{name}}}" not in route.path}
                answer = client.get(route.path.format(**one), params=query)
                if answer.status_code != 200:
                    failed.append((route.path, ascii(query)[:200], answer.status_code, answer.text[-200:]))
                elif route.format == "json":
                    strictly(answer.text)
    return failed
