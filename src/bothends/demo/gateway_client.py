"""The client with which the demo's payments service calls the payment gateway."""

import http.client
import json
import os
import threading
from decimal import Decimal
from urllib.parse import quote, urlsplit

from bothends import NOT_DONE, NotDone, NotSent, Permanent

TIMEOUT_S = 1.0
_ANSWER_MAX = 64 * 1024


class PaymentGatewayClient:
    """The demo's HTTP client for the payment gateway, with one connection per thread. ``url`` defaults to the environment
    variable ``DEMO_GATEWAY_URL``, which is read at the first call."""

    def __init__(self, url: str | None = None) -> None:
        self._url = url
        self._mine = threading.local()

    def charge(self, key: str, amount: Decimal) -> str:
        """Charges the amount, and returns the receipt.

        Raises ``Permanent`` if the gateway refuses, and ``NotSent`` if it cannot be reached. After any other error, the
        charge may or may not have happened.
        """
        body = json.dumps({"amount": str(amount)}).encode()
        headers = {"Idempotency-Key": quote(key, safe=""), "Content-Type": "application/json"}
        status, answer = self._ask("POST", "/charges", body, headers)
        if status in (402, 422):
            raise Permanent(f"the gateway refused {key}: {answer}", reason="refused_by_gateway")
        return self._receipt(key, status, answer)

    def find(self, key: str) -> str | NotDone:
        """Looks up a charge whose response never arrived. Returns its receipt, or ``NOT_DONE`` if the gateway does not know
        it."""
        status, answer = self._ask("GET", f"/charges/by-key/{quote(key, safe='')}", None, {})
        return NOT_DONE if status == 404 else self._receipt(key, status, answer)

    def _receipt(self, key: str, status: int, answer: object) -> str:
        if status not in (200, 201) or not isinstance(answer, dict):
            raise http.client.HTTPException(f"the gateway answered {status} to {key}")
        return str(answer["receipt"])

    def _ask(self, verb: str, path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, object]:
        connection = self._connected()
        try:
            connection.request(verb, path, body, headers)
            response = connection.getresponse()
            return response.status, json.loads(response.read(_ANSWER_MAX))
        except BaseException:
            connection.close()  # a late answer must not be read as that of the next request
            raise

    def _connected(self) -> http.client.HTTPConnection:
        connection: http.client.HTTPConnection | None = getattr(self._mine, "connection", None)
        if connection is None:
            parts = urlsplit(self._url or os.environ["DEMO_GATEWAY_URL"])
            connection = self._mine.connection = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=TIMEOUT_S)
        if connection.sock is None:
            try:
                connection.connect()
            except OSError as error:
                raise NotSent(f"the gateway cannot be reached: {error}") from error
        return connection
