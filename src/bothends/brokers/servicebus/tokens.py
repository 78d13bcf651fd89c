"""Shares one token of Microsoft Entra among all connections.

The SDK asks for a token for each connection, and so for each key. Some credentials keep none: that of ``az login`` starts a
process each time.
"""

from __future__ import annotations

import math
import threading
import time
from typing import Any

from azure.core.credentials import AccessToken, TokenCredential
from azure.core.exceptions import AzureError, ClientAuthenticationError

_BEFORE_S = 300.0
"""Seconds before a token's end from which a new one is asked for. Until then, credentials that keep one return the same."""
_AGAIN_S, _AFTER_FAILURE_S = 30.0, 5.0
"""Least seconds between two requests: after a token, and after a failure."""
_WAIT_S = 30.0
"""Seconds for which a connection without a token waits for the request of another one."""


class CachingTokenCredential:
    """An Azure credential that caches one access token for all threads and connections. The SDK asks it for only one scope."""

    def __init__(self, credential: TokenCredential) -> None:
        self._credential = credential
        self._asking = threading.Lock()
        self._token: AccessToken | None = None
        self._failure = ""
        self._not_before_s = -math.inf

    def get_token(self, *scopes: str, **options: Any) -> AccessToken:
        """Returns the cached token, and renews it shortly before it expires. While it is valid, only the renewing thread waits.
        Raises ClientAuthenticationError if there is no token."""
        if options.get("claims"):  # the service has refused the token, and says what a new one needs
            self._token = self._credential.get_token(*scopes, **options)
            return self._token
        if self._asking.acquire(timeout=0 if self._lasts(0) else _WAIT_S):
            try:
                if not self._lasts(_BEFORE_S) and time.monotonic() >= self._not_before_s:
                    self._ask(scopes)
            finally:
                self._asking.release()
        if self._token is None or (self._failure and not self._lasts(0)):
            raise ClientAuthenticationError(self._failure or f"Microsoft Entra has given no token within {_WAIT_S:g} s")
        return self._token

    def _lasts(self, seconds: float) -> bool:
        return self._token is not None and self._token.expires_on > time.time() + seconds

    def _ask(self, scopes: tuple[str, ...]) -> None:
        try:
            self._token = self._credential.get_token(*scopes)
            self._failure = ""
        except (AzureError, OSError) as error:
            self._failure = str(error) or type(error).__name__
        self._not_before_s = time.monotonic() + (_AFTER_FAILURE_S if self._failure else _AGAIN_S)
