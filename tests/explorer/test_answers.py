"""Stand-ins answer strict clients: with headers, through pycurl, and to an SDK with its telemetry on."""

import io
import json
import urllib.request
from contextlib import closing

import httpx
import pycurl
import pytest
import requests

from bothends.errors import ConfigError
from bothends.explorer import answering, explore
from bothends.explorer.findings.causes import FindingCause
from bothends.explorer.functions.servers import given_answers
from bothends.testing.http import http_answered
from bothends.testing.http_messages import parts_of
from tests.explorer.test_mail import port  # noqa: F401

URL = "http://127.0.0.1:9"


@pytest.mark.parametrize(
    ("text", "answer"),
    [
        ("201 X-Product:search Location: /a?b=c:d []", (201, b"[]", {"X-Product": "search", "Location": "/a?b=c:d"})),
        ("204 ETag:7", (204, b"", {"ETag": "7"})),
        ("Content-Type:text/xml <a/>", (200, b"<a/>", {"Content-Type": "text/xml"})),
        ("400 error: no card", (400, b"error: no card", {})),
        ("status:ok", (200, b"status:ok", {})),
        ("", (200, b"", {})),
    ],
)
def test_an_answer_may_have_headers_between_status_and_body(text, answer):
    (server,) = given_answers([f"{URL}/a {text}"])
    assert server.answer("GET", "/a", {}, b"") == answer


def test_headers_alone_are_added_to_every_answer():
    (server,) = given_answers([f"{URL} X-Product:search", f"{URL}/gone 404 {{}}"])
    status, body, headers = server.answer("GET", "/users", {}, b"")
    assert (status, json.loads(body)["ok"], headers) == (200, True, {"X-Product": "search"})
    assert server.answer("GET", "/gone", {}, b"") == (404, b"{}", {"X-Product": "search"})


def test_a_header_that_http_cannot_carry_is_refused():
    with pytest.raises(ConfigError, match="one line of Latin-1"):
        parts_of((200, b"", {"X-Product": "a\r\nSet-Cookie: b"}))
    with pytest.raises(ConfigError, match="X-Price"):
        given_answers([f"{URL} X-Price:5€"])


def by_urllib(url):
    with urllib.request.urlopen(url) as answer:
        return answer.headers["x-product"], answer.headers["content-type"], answer.read()


def by_get(client):
    return lambda url: ((answer := client.get(url)).headers["x-product"], answer.headers["content-type"], answer.content)


def by_curl(url):
    lines = []
    with closing(pycurl.Curl()) as curl:
        curl.setopt(pycurl.URL, url)
        curl.setopt(pycurl.HEADERFUNCTION, lines.append)
        body = curl.perform_rb()
        headers = dict(line.decode().strip().split(": ") for line in lines[1:-1])
        return headers["X-Product"], curl.getinfo(pycurl.CONTENT_TYPE), body


@pytest.mark.parametrize("get", [by_urllib, by_get(requests), by_get(httpx), by_curl])
def test_each_client_gets_the_headers(get):
    headers = {"X-Product": "search", "Content-Type": "text/plain", "Content-Length": "1"}
    with http_answered([answering(URL, lambda *_: (200, b"{}", headers))]):
        assert get(URL) == ("search", "text/plain", b"{}")


@pytest.mark.parametrize(
    ("options", "verb", "body"),
    [
        ({}, "GET", b""),
        ({pycurl.POSTFIELDS: "a=1"}, "POST", b"a=1"),
        ({pycurl.POSTFIELDS: "a=1", pycurl.HTTPGET: 1}, "GET", b""),
        ({pycurl.UPLOAD: 1, pycurl.READFUNCTION: io.BytesIO(b"a").read, pycurl.CUSTOMREQUEST: "PATCH"}, "PATCH", b"a"),
    ],
)
def test_pycurl_s_options_make_the_request(options, verb, body):
    asked = []

    def app(verb, path, headers, body):
        asked.append((verb, path, headers["idempotency-key"], body))
        return 201, b"made"

    with http_answered([answering(URL, app)]), closing(pycurl.Curl()) as curl:
        for option, value in {pycurl.URL: f"{URL}/a?b".encode(), pycurl.HTTPHEADER: [b"Idempotency-Key: k"], **options}.items():
            curl.setopt(option, value)
        assert (curl.perform_rs(), curl.getinfo(pycurl.RESPONSE_CODE)) == ("made", 201)
    assert asked == [(verb, "/a?b", "k", body)]


@pytest.mark.slow
def test_a_fault_is_an_error_of_pycurl_and_hiding_it_loses_the_call(port):  # noqa: F811
    def page():
        with closing(pycurl.Curl()) as curl:
            curl.setopt(pycurl.URL, f"http://127.0.0.1:{port}/page")
            curl.setopt(pycurl.UPLOAD, 1)
            try:
                curl.perform()
            except pycurl.error:
                return

    assert [finding.cause for finding in explore(page, [()]).findings] == [FindingCause.SWALLOWED]


@pytest.mark.slow
def test_stripe_s_sdk_gets_a_verdict_with_its_telemetry_on(lite, port, monkeypatch):  # noqa: F811
    monkeypatch.setenv("XDG_CONFIG_HOME", str(lite.path / "settings"))
    code = f"""
        import stripe

        stripe.api_key, stripe.api_base, stripe.enable_telemetry = "sk_test_dummy", "http://127.0.0.1:{port}", True

        def charge():
            email = stripe.Customer.retrieve("cus_1").email
            stripe.PaymentIntent.create(amount=5, currency="eur", receipt_email=email, idempotency_key=None)
    """
    lite.write("billing.py", code)
    assert lite.check("billing:charge") == ["call_with_new_key"]
    assert "their answers have made-up values for email; set real values with --answer" in lite.report["notes"]
    lite.write("billing.py", code, {"key=None": "key='charge-1'"})
    assert lite.check("billing:charge") == []
    assert not any("temporary folder" in note for note in lite.report["notes"])
    assert not (lite.path / "settings").exists()
