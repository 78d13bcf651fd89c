"""Which fields of a class count as hidden."""

from dataclasses import dataclass, field
from traceback import format_exception
from typing import Annotated, NamedTuple, NewType, TypedDict

import msgspec
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, RootModel, Secret, SecretBytes, SecretStr

from bothends.base.codecs.stored_values import decode_stored
from bothends.base.hidden_fields import hidden_field_names
from bothends.errors import Undecodable

type Tree = list[Tree] | SecretBytes
Pin = NewType("Pin", SecretStr)


@dataclass
class Card:
    brand: str
    number: str = field(repr=False)
    replaces: Card | None = None


class Wallet(TypedDict):
    cards: dict[str, Card]


class Paid(msgspec.Struct):
    wallet: Wallet


class Login(BaseModel):
    user: str
    password: Annotated[SecretStr | None, Field(alias="pw")]
    born: Secret[int]
    tree: Tree
    pin: Pin
    token: RootModel[SecretStr]
    note: str = Field(repr=False, validation_alias=AliasChoices("remark", AliasPath("notes", 0)))


class Ordered(BaseModel):
    payer: Payer


class Payer(BaseModel):
    iban: str = Field(repr=False)


class Incomplete(BaseModel):
    first: NotImported  # noqa: F821
    second: BaseModel
    third: SecretStr


type Unknown = list[NotImported]  # noqa: F821


@dataclass
class Unfinished:
    first: Unknown
    second: "missing.Name | None"  # noqa: F821, UP037
    third: str = field(repr=False)


@pytest.mark.parametrize(
    ("cls", "names"),
    [
        (Card, "number"),
        (Paid, "number"),
        (Login, "password pw born tree pin token note remark notes"),
        (Ordered, "iban"),
        (Incomplete, "third"),
        (Unfinished, "third"),
        (bytes, ""),
    ],
)
def test_fields_without_a_repr_and_secret_types_are_found_at_any_depth(cls, names):
    assert hidden_field_names([cls]) == set(names.split())


def test_the_error_for_a_stored_list_of_models_does_not_quote_the_input():
    class Receipt(BaseModel, hide_input_in_errors=True):
        cents: int

    stored = b'[{"cents": "s3cret"}]'
    with pytest.raises(Undecodable) as raised:
        decode_stored(stored, list[Receipt])
    assert "s3cret" not in "".join(format_exception(raised.value))


def test_a_secret_in_a_named_tuple_hides_the_enclosing_field():
    class Login(NamedTuple):
        user: str
        password: SecretStr

    class Point(NamedTuple):
        x: int

    class Connected(BaseModel):
        login: Login
        place: Point

    assert hidden_field_names([Connected]) == {"login"}
