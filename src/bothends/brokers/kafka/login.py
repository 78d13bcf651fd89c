"""Logs in with short-lived tokens (SASL/OAUTHBEARER), from the function that ``password_from`` in the URL names.

The client connects in threads of its own, with the token that it was last given. So it gets a new one every half minute.
"""

from __future__ import annotations

import math
import threading
import time
from typing import Any

from bothends.base.config import passwords
from bothends.base.config.urls import mask
from bothends.core.thread_context import empty_context
from bothends.errors import Blame, ConfigError, PublishError
from bothends.telemetry import outages

_SHARED_S = 10.0
"""Seconds for which the clients of one broker share a token before the password function is called again."""
_LIFE_S, _AGAIN_S = 25.0, 5.0
"""The token lifetime that is reported to a client, for a new token and for an old one. The client asks again after 80 % of
it."""
_WAIT_S = 0.25
"""Seconds for which clients that have a token wait for a new one."""


class OAuthTokenProvider:
    """Fetches and caches the OAuth token for one broker's Kafka clients, and serves as their ``oauth_cb``. Any thread may use
    it."""

    def __init__(self, url: str, function: str, extensions: dict[str, str]) -> None:
        self._url, self._function, self.extensions = url, function, extensions
        self._lock, self._starting = threading.Lock(), threading.Lock()
        self._ended_at = self._wait_until = -math.inf
        self._renewing: threading.Thread | None = None
        self.latest = ""
        self._failure = ""

    def failure(self) -> PublishError | None:
        """Returns the error of the latest call of the password function, or None if that call gave a token."""
        text = self._failure
        return PublishError(f"{mask(self._url)}: {text}", blame=Blame.BROKER, reason="no_password") if text else None

    def renew(self) -> None:
        """Fetches a new token from the password function, unless that has just answered. After a failure the previous token is
        kept, since it may still be valid. If there is none, raises PublishError, or ConfigError if the function does not
        exist."""
        began_at = time.monotonic()
        with self._lock:
            if self._ended_at <= began_at and (self._failure or began_at - self._ended_at >= _SHARED_S):
                self._ask()
            if (failure := self.failure()) is None:
                outages.back(self._url, passwords.PARAMETER)
            elif self.latest:
                outages.lost(self._url, passwords.PARAMETER, failure)
            else:
                raise failure

    def _ask(self) -> None:
        try:
            self.latest, self._failure = passwords.ask(self._function), ""
        except (passwords.NoPassword, ConfigError) as error:
            if isinstance(error, ConfigError) and not self.latest:
                raise
            self._failure = str(error)
        self._ended_at = time.monotonic()

    def renew_soon(self) -> bool:
        """Renews the token, and returns whether a fresh one is available. If there is a previous token, waits only briefly: an
        admin client delivers its answers on the thread that asks for tokens, and consumers deliver nothing without those
        answers."""
        if not self.latest:
            self.renew()
            return True
        with self._starting:
            if self._renewing is None or not self._renewing.is_alive():
                self._renewing = threading.Thread(
                    target=self.renew, name="bothends-kafka-token", daemon=True, **empty_context()
                )
                self._wait_until = time.monotonic() + _WAIT_S
                self._renewing.start()
            renewing, wait_s = self._renewing, self._wait_until - time.monotonic()
        renewing.join(max(0.0, wait_s))
        return not renewing.is_alive() and not self._failure

    def __call__(self, _config: str | None) -> tuple[str, float, str, dict[str, str]]:
        life_s = _LIFE_S if self.renew_soon() else _AGAIN_S
        return self.latest, time.time() + life_s, "", self.extensions


def with_token(url: str, settings: dict[str, Any]) -> dict[str, Any]:
    """Returns ``settings`` with ``password_from`` replaced by the Kafka client's OAuth settings. Raises ConfigError if other
    settings contradict it."""
    if passwords.PARAMETER not in settings:
        return settings
    settings = {"security.protocol": "SASL_SSL"} | settings
    function = passwords.checked(settings.pop(passwords.PARAMETER))
    mechanisms = {str(settings.pop(name, "OAUTHBEARER")).upper() for name in ("sasl.mechanism", "sasl.mechanisms")}
    if mechanisms != {"OAUTHBEARER"} or not str(settings["security.protocol"]).upper().startswith("SASL_"):
        raise ConfigError(
            f"{mask(url)!r} has {passwords.PARAMETER}=, which on Kafka needs sasl.mechanism=OAUTHBEARER and "
            "security.protocol=SASL_SSL or SASL_PLAINTEXT; leave both settings out"
        )
    pairs = [pair.partition("=") for pair in str(settings.pop("sasl.oauthbearer.extensions", "")).split(",") if pair]
    if not all(
        name.isascii() and name.isalpha() and name != "auth" and value and value.isascii() and value.isprintable()
        for name, _, value in pairs
    ):
        raise ConfigError(f"{mask(url)!r}: write sasl.oauthbearer.extensions as name=value,name=value, with letters as names")
    token = OAuthTokenProvider(url, function, {name: value for name, _, value in pairs})
    return settings | {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": token}


def token_of(settings: dict[str, Any]) -> OAuthTokenProvider | None:
    callback = settings.get("oauth_cb")
    return callback if isinstance(callback, OAuthTokenProvider) else None


def logged_in(settings: dict[str, Any]) -> dict[str, Any]:
    """Makes sure that an OAuth token is ready for a new client, if ``settings`` use one, and returns them. Otherwise the client
    would wait 10 s for a token, and not report why it got none. Raises the errors of ``OAuthTokenProvider.renew``."""
    if (token := token_of(settings)) is None:
        return settings
    if token.failure() is None:
        token.renew()  # the latest token may be hours old
    else:
        token.renew_soon()
    return settings
