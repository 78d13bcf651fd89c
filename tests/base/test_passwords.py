"""``password_from=module:function``: the name in a URL, and what the function may do wrong."""

import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from bothends.base.config import passwords
from bothends.base.config.passwords import NoPassword, ask, taken_from
from bothends.errors import ConfigError
from bothends.stores import open_store
from tests.cli.conftest import project  # noqa: F401
from tests.waiting import HANG_S, until

NAME = f"{__name__}:given"
SECRET = "s3cret"


def given() -> object:
    return SECRET


async def awaited() -> str:
    return SECRET


@pytest.fixture
def answer(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], object]], None]:
    monkeypatch.setattr(passwords, "ANSWER_S", HANG_S)
    return lambda function: monkeypatch.setattr(sys.modules[__name__], "given", function)


@pytest.mark.parametrize(
    ("query", "rest", "name"),
    [
        ("", "", ""),
        ("?sslmode=require", "?sslmode=require", ""),
        ("?password_from=a.b:c", "", "a.b:c"),
        ("?options=-c%20x&password_from=a%3Ac&sslmode=require", "?options=-c%20x&sslmode=require", "a:c"),
    ],
)
def test_the_name_is_taken_out_of_the_url(query: str, rest: str, name: str) -> None:
    assert taken_from(f"postgresql://u@h/d{query}") == (f"postgresql://u@h/d{rest}", name)


@pytest.mark.parametrize("wrong", [SECRET, "", f"{SECRET}:", f".{SECRET}:f", f"a:{SECRET}()"])
def test_what_is_no_name_is_refused_and_not_shown(wrong: str) -> None:
    with pytest.raises(ConfigError, match="must name the function") as refused:
        open_store(f"postgresql://u@127.0.0.1/d?password_from={wrong}")
    assert SECRET not in str(refused.value)


@pytest.mark.parametrize(
    ("name", "said"),
    [
        ("no_such_module:f", "cannot be imported"),
        (f"{__name__}:missing", "not a plain function"),
        (f"{__name__}:awaited", "not a plain function"),
        (f"{__name__}:SECRET", "not a plain function"),
    ],
)
def test_a_function_that_is_not_there_is_a_mistake_and_no_outage(name: str, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        ask(name)


@pytest.mark.parametrize("result", [None, "", SECRET.encode(), (SECRET, 1), f"{SECRET}\0", f"{SECRET}\udcff"], ids=ascii)
def test_a_wrong_result_is_not_shown(answer: Callable[..., None], result: object) -> None:
    answer(lambda: result)
    with pytest.raises(NoPassword, match=f"{NAME} returned a") as failed:
        ask(NAME)
    assert SECRET not in repr(failed.value)


@pytest.mark.usefixtures("answer")
def test_the_module_may_lie_in_the_working_directory(project: Path) -> None:  # noqa: F811
    (project / "vault.py").write_text("def read(): return 'p w\\n'")
    (project / "shaky.py").write_text("raise OSError('the vault is away')")
    assert ask("vault:read") == "p w"
    with pytest.raises(NoPassword, match=r"shaky:read raised OSError \(the vault is away\)"):
        ask("shaky:read")


def test_calls_that_hang_are_given_up_and_are_few(answer: Callable[..., None], monkeypatch: pytest.MonkeyPatch) -> None:
    free, before = threading.Event(), set(threading.enumerate())
    answer(lambda: free.wait(HANG_S) and SECRET)
    with monkeypatch.context() as patch:
        patch.setattr(passwords, "ANSWER_S", 0.01)
        patch.setattr(passwords, "_CALLS_MAX", 2)
        for said in ("not returned within", "not returned within", "2 calls that have not returned"):
            with pytest.raises(NoPassword, match=said):
                ask(NAME)
    free.set()
    until(lambda: set(threading.enumerate()) <= before)
    assert ask(NAME) == SECRET
