"""Incoming webhooks. The signatures were made by the packages stripe 17.2.0 and standardwebhooks 1.4.2."""

import base64
import hmac
from datetime import timedelta
from typing import Any

import pytest
from fastapi import FastAPI, Request
from starlette.datastructures import Headers

from bothends import ConfigError, Service
from bothends.endpoints.webhooks import StandardWebhooks, StripeWebhooks
from bothends.errors import InvalidWebhook
from tests.endpoints.shop import Shop
from tests.endpoints.test_http import post

SENT = 1_700_000_000
BODY = '{"id": "evt_1",  "note": "\\u001B é"}'.encode()
OLD, NEW = "whsec_b2xkLXNlY3JldC1vbGQtc2VjcmV0LW9sZA==", "whsec_bmV3LXNlY3JldC1uZXctc2VjcmV0LW5ldw"
STANDARD = {OLD: "Jv8aP+OfaYU74KYfzJhCoouRNK5bk8EJCSNLthi7a0o=", NEW: "WM9JJCvb6lNY+5pZdddM4QWtwTjloewN7vZ7ZkJhLAI="}
STRIPE = {
    OLD: "867a96ff2e033b6b7686ce713796eb498a14ec53375ffbaeae70c69ffbf9bebc",
    NEW: "ace4df2689e9f0eca5d1be389ce351e79004b5622d880ace6ad36b1b4f5052e9",
}
both = pytest.mark.parametrize("scheme", [StandardWebhooks, StripeWebhooks])


def signed(*secrets: str, at: object = SENT, version: str = "v1") -> dict[str, str]:
    """The headers of both schemes. What is no known secret stands there as a signature."""
    return {
        "Webhook-Id": "evt_1",
        "Webhook-Timestamp": str(at),
        "Webhook-Signature": " ".join(f"{version},{STANDARD.get(one, one)}" for one in secrets),
        "Stripe-Signature": ",".join([f"t={at}", *(f"{version}={STRIPE.get(one, one)}" for one in secrets)]),
    }


@both
def test_either_side_may_rotate_first(scheme: Any) -> None:
    for known, used in [([OLD], [OLD, NEW]), ([NEW], ["é", OLD, NEW]), ([OLD, NEW], [OLD]), ([OLD, NEW + "\n"], [NEW])]:
        assert scheme(*known, clock=lambda: SENT).verify(BODY, signed(*used)) == "evt_1"


@both
@pytest.mark.parametrize("direction", [1, -1])
def test_the_window_is_300_seconds_each_way(scheme: Any, direction: int) -> None:
    assert scheme(NEW, clock=lambda: SENT + 300 * direction).verify(BODY, signed(NEW))
    with pytest.raises(InvalidWebhook, match="300 s"):
        scheme(NEW, clock=lambda: SENT + 301 * direction).verify(BODY, signed(NEW))


@both
def test_anything_changed_is_refused(scheme: Any) -> None:
    for body, headers in [
        (BODY.replace(b"  ", b" "), signed(NEW)),
        (BODY, signed(OLD)),
        (BODY, signed(NEW, at=SENT + 1)),
        (BODY, {}),
        (BODY, signed(NEW, version="v0")),
        (BODY, signed()),
        (BODY, signed("")),
        (BODY, signed(NEW, at="9" * 5000)),
        (BODY, signed(NEW) | {"Webhook-Id": "evt_2", "Stripe-Signature": f"t={SENT},t={SENT + 1},v1={STRIPE[NEW]}"}),
    ]:
        with pytest.raises(InvalidWebhook):
            scheme(NEW, clock=lambda: SENT).verify(body, headers)


@both
def test_a_secret_from_a_file_and_headers_as_servers_give_them(scheme: Any) -> None:
    verifier = scheme(f"\ufeff{NEW}\r\n", clock=lambda: SENT)
    for headers in [
        signed(NEW),
        {name.encode(): value.encode() for name, value in signed(NEW).items()},
        {name: f" {value}\t" for name, value in signed(NEW).items()},
    ]:
        assert verifier.verify(BODY, headers) == "evt_1"
    with pytest.raises(InvalidWebhook, match=r"header (webhook-id|stripe-signature) is missing"):
        verifier.verify(BODY, dict.fromkeys(signed(NEW)))


def test_each_signature_may_come_in_a_header_of_its_own() -> None:
    others = [(name.lower().encode(), value.encode()) for name, value in signed(OLD).items()]
    repeated = Headers(raw=[*others, (b"webhook-signature", f"v1,{STANDARD[NEW]}".encode())])
    joined = signed() | {"Webhook-Signature": f"v1,{STANDARD[NEW]}, v1,{STANDARD[OLD]}"}
    assert [StandardWebhooks(NEW, clock=lambda: SENT).verify(BODY, one) for one in (repeated, joined)] == ["evt_1"] * 2


def test_a_signed_body_may_begin_with_a_byte_order_mark() -> None:
    body = b"\xef\xbb\xbf" + BODY
    headers = signed(hmac.digest(NEW.encode(), b"%d." % SENT + body, "sha256").hex())
    assert StripeWebhooks(NEW, clock=lambda: SENT).verify(body, headers) == "evt_1"


@pytest.mark.parametrize("tolerance", ["300", timedelta(minutes=5), None])
def test_the_tolerance_is_a_number(tolerance: Any) -> None:
    with pytest.raises(ConfigError, match="give seconds"):
        StripeWebhooks(NEW, tolerance_s=tolerance)


def test_a_part_of_a_signed_body_is_no_webhook() -> None:
    """Id, timestamp and body are signed with dots between them. A customer's text in the body can have dots too."""
    mac = hmac.digest(b"key", f"evt_1.{SENT}.name=x.{SENT}.paid=true".encode(), "sha256")
    verifier, headers = StandardWebhooks("whsec_a2V5", clock=lambda: SENT), signed(base64.b64encode(mac).decode())
    assert verifier.verify(f"name=x.{SENT}.paid=true".encode(), headers) == "evt_1"
    with pytest.raises(InvalidWebhook, match="dot"):
        verifier.verify(b"paid=true", headers | {"Webhook-Id": f"evt_1.{SENT}.name=x"})


def test_a_signed_body_that_is_nested_too_deeply_is_refused() -> None:
    body = b'{"id": "evt_1", "data": ' + b"[" * 5_000_000 + b"]" * 5_000_000 + b"}"  # Python 3.14 uses its whole stack
    headers = signed(hmac.digest(NEW.encode(), b"%d." % SENT + body, "sha256").hex())
    with pytest.raises(InvalidWebhook, match="nested too deeply"):
        StripeWebhooks(NEW, clock=lambda: SENT).verify(body, headers)


def test_a_signed_body_without_an_id_is_refused() -> None:
    headers = signed("a5cdf7abe3295a1ada0355f196260eb10c7ee40bcf164df6b55d4dbbbd333d23")
    with pytest.raises(InvalidWebhook, match="with an id"):
        StripeWebhooks(NEW, clock=lambda: SENT).verify(b"[]", headers)


@both
@pytest.mark.parametrize("secrets", [[], [""], [None], ["whsec_"], ["whsec_=="], [NEW, " "], ["\ufeff\n"]])
def test_an_empty_secret_is_refused_at_the_start(scheme: Any, secrets: list[str]) -> None:
    with pytest.raises(ConfigError, match="empty"):
        scheme(*secrets)


@pytest.mark.slow
async def test_a_webhook_that_fails_twice_and_then_comes_twice_has_one_effect(url: str, service: Service) -> None:
    shop, app, sender = Shop(service.name, url, asynchronous=True), FastAPI(), StandardWebhooks(NEW, clock=lambda: SENT)
    shop.then = lambda *_: 1 / (shop.runs > 2)

    @app.post("/orders", status_code=204)
    async def route(request: Request) -> None:
        id = sender.verify(await request.body(), request.headers)
        async with shop.begin() as session:
            if await service.inbox.add_async(session, "webhooks", id=id):
                await shop.order_async(session, None)

    seen = [((await post(app, None, headers=signed(NEW), content=BODY)).status_code, len(shop.orders())) for _ in range(4)]
    await shop.close()
    assert seen == [(500, 0), (500, 0), (204, 1), (204, 1)]
