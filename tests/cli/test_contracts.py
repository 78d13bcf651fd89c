"""``contracts`` names each break in words, and its files change only when an event does."""

import sys
from dataclasses import dataclass, make_dataclass
from datetime import date
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest

from bothends.base.codecs.schemas import json_schema
from bothends.core.compatibility import SchemaCompatibilityMode, breaks
from tests.cli.conftest import Cli

pytestmark = pytest.mark.slow

HEAD = "from dataclasses import dataclass\nfrom bothends import Service, event\n"
SERVICE = "orders = Service('orders', database='postgresql://me:hunter2@nowhere/db')\n"


def declared(fields: str, arguments: str = "'order.placed'", name: str = "Created") -> str:
    return f"@event({arguments})\n@dataclass\nclass {name}: {fields}\n"


def release(bothends: Cli, source: str) -> None:
    (bothends.folder / "shop.py").write_text(HEAD + SERVICE + source)
    sys.modules.pop("shop", None)


@pytest.fixture(autouse=True)
def no_bytecode(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "dont_write_bytecode", True)


@dataclass
class Tree:
    title: str
    children: list[Tree]


def schema(field: tuple[Any, ...], kind: str) -> dict[str, Any]:
    if kind == "pydantic":
        return json_schema(pydantic.create_model("E", **({"x": (*field, ...)[:2]} if field else {})))
    return json_schema(make_dataclass("E", [("x", *field)] if field else []))


@pytest.mark.parametrize("kind", ["dataclass", "pydantic"])
@pytest.mark.parametrize(
    ("old", "new", "backward", "forward"),
    [
        ((), (int, 0), None, None),
        ((Tree,), (Tree,), None, None),
        ((), (int,), "added `x` without a default, which version 1 messages lack", None),
        ((int,), (), None, "removed `x`, which version 1 consumers need"),
        ((int, 0), (), None, "removed `x`, which version 1 consumers would replace with its default"),
        ((int, 0), (int,), "changed `x` from optional to required", None),
        ((int,), (float,), None, "changed `x` from integer to number"),
        ((str,), (str | None,), None, "changed `x` from string to string or null"),
        ((str,), (date,), "changed the format of `x` from none to date", None),
        ((str,), (Literal["A"],), "changed `x` from any string to a list of values", None),
        ((dict[str, int],), (dict[str, str],), *["changed `x[]` from integer to string"] * 2),
        (
            (list[Tree],),
            (list[make_dataclass("Leaf", [("title", str)])],),
            None,
            "removed `x[].children`, which version 1 consumers need",
        ),
        (
            (Literal["CARD"],),
            (Literal["CARD", "BIZUM"],),
            None,
            'added the value "BIZUM" to `x`, which version 1 consumers reject',
        ),
        (
            *[(Annotated[int, msgspec.Meta(le=n), pydantic.Field(le=n)],) for n in (9, 5)],
            "changed the maximum of `x` from 9 to 5",
            None,
        ),
    ],
)
def test_a_break_is_named(kind: str, old: Any, new: Any, backward: str | None, forward: str | None) -> None:
    for compat, expected in zip(SchemaCompatibilityMode, ({backward}, {forward}, {backward, forward}), strict=True):
        assert set(breaks(schema(old, kind), schema(new, kind), compat, 1)) == expected - {None}


def test_a_break_fails_both_commands_until_it_is_a_new_version(bothends: Cli) -> None:
    release(bothends, declared("id: int; sku: str"))
    bothends("contracts", "check", status=1)
    bothends("contracts", "write")
    release(bothends, declared("id: int"))
    for verb in ("write", "check"):
        assert "removed `sku`" in bothends("contracts", verb, status=1)
    assert bothends.json("contracts", "check", "--compat", "backward", status=1) == [
        {"file": "contracts/order.placed.v1.json", "state": "changed", "breaks": []}
    ]
    second = declared("id: int", "'order.placed', version=2")
    release(bothends, second)
    assert "no class declares this version" in bothends("contracts", "write", status=1)
    release(bothends, second + declared("'A docstring.'; id: int; sku: str", name="Renamed"))
    assert [one["state"] for one in bothends.json("contracts", "write")] == ["unchanged", "new"]
    bothends("contracts", "check")


def test_two_classes_of_one_name_get_their_own_files_in_any_order_of_imports(bothends: Cli) -> None:
    (bothends.folder / "sales.py").write_text(HEAD + declared("id: int", "'a/b.{x}'"))
    (bothends.folder / "users.py").write_text(HEAD + declared("email: str", "'user.created'"))
    runs = []
    for imports in ("sales, users", "users, sales"):
        release(bothends, f"import {imports}")
        bothends("contracts", "write", "--dir", imports)
        runs.append({path.name: path.read_text() for path in (bothends.folder / imports).iterdir()})
    assert runs[0] == runs[1]
    assert {name: msgspec.json.decode(text)["required"] for name, text in runs[0].items()} == {
        "a%2Fb.%7Bx%7D.v1.json": ["id"],
        "user.created.v1.json": ["email"],
    }
    assert "hunter2" not in str(runs)


def test_a_consumers_class_must_be_able_to_read_the_producers(bothends: Cli) -> None:
    release(bothends, declared("id: int; sku: str") + declared("id: str", name="Seen"))
    assert "shop.Seen cannot read shop.Created: it changed `id`" in bothends("contracts", "write", status=1)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_an_event_that_is_not_imported_does_not_go_unchecked(bothends: Cli, encoding: str) -> None:
    release(bothends, declared("id: int"))
    (bothends.folder / "web.py").write_text(HEAD + "from shop import orders\n" + declared("id: int", "'only.in.web'"), encoding)
    bothends("contracts", "check", status=2)
    assert "only.in.web" in bothends.err


@pytest.mark.parametrize("statement", ["lazy import sales", "lazy from sales import Created"])
def test_a_lazily_imported_event_has_a_contract(bothends: Cli, statement: str) -> None:
    (bothends.folder / "sales.py").write_text(HEAD + declared("id: int"))
    release(bothends, statement)
    assert [one["file"] for one in bothends.json("contracts", "write")] == ["contracts/order.placed.v1.json"]
