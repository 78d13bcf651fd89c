"""Credentials are masked in the texts of errors, and the rest of the text stays."""

import pytest

from bothends.core.credentials import mask_credentials
from bothends.core.error_texts import describe_error, traceback_of
from bothends.core.redaction import Redactor


@pytest.mark.parametrize(
    "text",
    [
        "Server error '503' for url 'https://maps.example.org/geocode?city=Ghent&api_key=SECRET'",
        "Max retries exceeded with url: /geocode?key=SECRET&page=2 (Caused by timeout)",
        "403 for https://files.example.org/a?X-Amz-Signature=SECRET&sig=SECRET.",
        "https://example.org/?apiKey=SECRET&access_token=SECRET&client_secret=SECRET&subscription-key=SECRET",
        "redirected to /login?next=%2Fa%3Ftoken%3DSECRET",
        "cannot reach postgresql://shop:SECRET@db:5432/shop, nor redis://:SECRET@cache",
        "kafka://broker:9092?ssl.key.pem=SECRET&acks=all",
        '{"body": "{\\"token\\": \\"SECRET\\", \\"n\\": 1}"}',
        "/geocode?api_key[]=SECRET",
        "cannot use 'postgresql://db/shop?sslmode=require&options=SECRET' (amqp://mq?ssl_options=SECRET).",
        "host=db password=SECRET dbname=shop",
        "Login(user='anna', password=SECRET, remember=True)",
        "Illegal header value b'Bearer SECRET'",
        "cannot fetch https://SECRET@git.example.org/shop, nor https://SECRET:@api.example.org",
        "sent Authorization: Basic SECRET and X-API-Key: SECRET",
        "Request(authorization=Bearer SECRET, proxy_authorization=Token SECRET)",
        '<a href="/geocode?city=Ghent&amp;key=SECRET">',
        "DETAIL:  Key (api_key)=(SECRET) already exists.",
    ],
)
@pytest.mark.parametrize("secret", ["sk_live_51Habc-9.x", "0123456789ab%2F+c,d=="])
def test_a_credential_is_masked_and_nothing_else(text, secret):
    assert mask_credentials(text.replace("SECRET", secret)) == text.replace("SECRET", "***")


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("amqp://mq?ssl_options={'password':'a'}&heartbeat=5", "amqp://mq?ssl_options=***'}&heartbeat=5"),
        ("amqp://shop:p@ss/w#rd@mq failed", "amqp://shop:***@mq failed"),
        ("[parameters: {'name': 'anna', 'password': 'two words'}]", "[parameters: {'name': 'anna', 'password': ***}]"),
        ('{"access_token": "a\\"b", "n": 1}', '{"access_token": ***, "n": 1}'),
        ("Login(token=b'a b', n=1)", "Login(token=***, n=1)"),
        ("[(b'host', b'a'), (b'x-api-key', b'k')]", "[(b'host', b'a'), (b'x-api-key', ***)]"),
        ("LINE 1: update users set password = 'a b' wher", "LINE 1: update users set password = *** wher"),
        ("headers: ('Authorization': 'Basic YTpi')", "headers: ('Authorization': ***)"),
    ],
)
def test_a_quoted_or_odd_credential_is_masked_whole(text, masked):
    assert mask_credentials(text) == masked
    assert mask_credentials(masked) == masked


@pytest.mark.parametrize(
    "text",
    [
        "remove key= from the format, and run `bothends keys retry --key=order-17`",
        "password_from=shop.secrets:token has not returned",
        "https://example.org:8443/users/anna@example.org?page=2&zip_code=9000",
        "KeyError: 'token'",
        "'mqtt://broker?lease_s=5&colour=***': unknown option 'colour'",
        "('http://example.org:80','anna@example.org')",
        "if token==expected:",
        "max_tokens=100",
        "postgresql://shop@db/shop has the columns ('token', 'name')",
        "invalid token: expired; authorization: denied",
        "token = fetch()",
    ],
)
def test_other_text_stays(text):
    assert mask_credentials(text) == text


def test_an_error_that_an_earlier_release_has_stored_is_masked_when_it_is_shown():
    stored = {"error": "/a?token=hunter2", "history": [{"traceback": "redis://:hunter2@cache"}], "key": "token=17"}

    assert Redactor().shown(stored) == {
        "error": "/a?token=***",
        "history": [{"traceback": "redis://:***@cache"}],
        "key": "token=17",
    }


def test_an_error_is_masked_with_its_cause_and_notes_after_the_rules_of_redact():
    link = "https://example.org/?token=hunter2&email=anna@example.org"
    hide = Redactor(["link"]).quoting(f'{{"link": "{link}"}}'.encode(), ())
    error = RuntimeError(f"{link} and /b?api_key=hunter2")
    error.__cause__ = OSError("redis://:hunter2@cache")
    error.add_note("password=hunter2")

    assert describe_error(error, hide) == "RuntimeError: [redacted] and /b?api_key=***"
    assert "hunter2" not in traceback_of(error)
