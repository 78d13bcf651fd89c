"""docs/reference/python.md names what public.txt lists and nothing else, and its docstrings say everything."""

import ast
import importlib
import inspect
import pkgutil
import re
import textwrap
from collections.abc import Iterator
from typing import Any

import pytest

from tests.docs.pages import ROOT
from tests.docs.python_reference import PUBLIC, with_tables

MODULES = [
    "bothends",
    "bothends.errors",
    "bothends.testing",
    "bothends.explorer",
    "bothends.integrations.alembic",
    "bothends.integrations.sqlalchemy",
    "bothends.endpoints.http",
    "bothends.endpoints.grpc",
    "bothends.endpoints.webhooks",
    "bothends.integrations.redis",
    "bothends.django",
    "bothends.django.testing",
    "bothends.django.views",
]
PAGE = (ROOT / "docs/reference/python.md").read_text("utf-8")
DIRECTIVES = re.findall(r"^\.\. auto(\w+):: (bothends[\w.]*)(?:::|\.)([\w.]+)(\(\))?$", PAGE, re.MULTILINE)


def _names() -> Iterator[tuple[str, Any, bool]]:
    """Each callable on the page, with whether users call it: ``Name()`` is a class of which they only get objects."""
    for kind, module, name, given in DIRECTIVES:
        if kind != "data":
            found = pkgutil.resolve_name(f"{module}:{name}")
            yield name, getattr(found, "__func__", found), not given
            with_members = f"{module}.{name}{given}\n   :no-members:" not in PAGE
            if isinstance(found, type) and not issubclass(found, Exception) and with_members:
                for member, value in vars(found).items():
                    value = value.fget if isinstance(value, property) else getattr(value, "__func__", value)
                    if member in PUBLIC.get(f"{module}.{name}", ()) and member[0] != "_" and inspect.isfunction(value):
                        yield f"{name}.{member}", value, True


CALLABLES = list(_names())
NAMES = [name for name, *_ in CALLABLES]


def _raised(function: Any) -> set[str]:
    """The errors that a function itself raises."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    calls = (node.exc for node in ast.walk(tree) if isinstance(node, ast.Raise) and isinstance(node.exc, ast.Call))
    return {call.func.id for call in calls if isinstance(call.func, ast.Name) and call.func.id[0].isupper()}


def test_every_public_name_is_on_the_page() -> None:
    named = {name.partition(".")[0] for _, _, name, _ in DIRECTIVES}
    named |= set(re.findall(r"^- `(\w+)` ", PAGE, re.MULTILINE))  # what cannot be imported without Django's settings
    public = (name for module in MODULES for name in importlib.import_module(module).__all__)
    assert set(public) - named == set()


def test_the_page_has_only_listed_names() -> None:
    listed = {*PUBLIC, *(f"{name}.{member}" for name, members in PUBLIC.items() for member in members)}
    assert {f"{module}.{name}" for _, module, name, _ in DIRECTIVES} - listed == set(), "add it to public.txt"


@pytest.mark.slow
def test_a_member_is_shown_only_if_it_is_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "check_reply" not in with_tables(PAGE)
    monkeypatch.setitem(PUBLIC, "bothends.Outbox", [*PUBLIC["bothends.Outbox"], "check_reply"])
    monkeypatch.setitem(PUBLIC, "bothends.ids.new", [])
    page = with_tables(PAGE)
    assert "| `Outbox.check_reply` | Raises" in page
    assert re.search(r":members: .*check_reply", page)
    assert "| `ids.new` |" in page


@pytest.mark.slow
def test_every_name_has_its_summary_for_readers_outside_the_site() -> None:
    assert with_tables(PAGE) == PAGE, "python -m tests.docs.python_reference"
    summarised = set(re.findall(r"^\| `([\w.]+)` \| \S", PAGE, re.MULTILINE))
    assert {*NAMES, *(name for _, _, name, _ in DIRECTIVES)} - summarised == set()


@pytest.mark.parametrize(("found", "called"), [one[1:] for one in CALLABLES], ids=NAMES)
def test_a_docstring_names_each_parameter_and_each_error(found: Any, called: bool) -> None:
    text = found.__doc__ or ""
    assert text, "it has no docstring"
    if not called:
        return
    made = found.__init__ if isinstance(found, type) else found
    if inspect.isfunction(made):
        if "with its parameters" not in text and "with the parameters of" not in text:
            parameters = set(inspect.signature(made).parameters) - {"self", "cls"}
            assert {one for one in parameters if not re.search(rf"\b{one}\b", text)} == set()
        checks = getattr(found, "__post_init__", made)  # a dataclass makes its __init__ itself
        assert {error for error in _raised(checks) if error not in text} == set()
