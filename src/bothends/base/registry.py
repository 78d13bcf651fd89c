"""Calls a schema registry that has Confluent's API. Calls run in threads, so a registry that hangs blocks no relay or
worker."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Callable, Hashable
from concurrent.futures import Future
from typing import Any
from urllib.parse import quote, unquote
from uuid import UUID

from bothends.base.config.urls import address_of, parts_of
from bothends.core.thread_context import empty_context
from bothends.errors import RegistryError, Undecodable

TIMEOUT_S = 30.0
_CACHED_MAX = 1_000
_ANSWER_BYTES_MAX = 4_000_000
_NO_SUBJECT, _NO_VERSION, _NO_SCHEMA = 40401, 40402, 40403


class ConfluentRegistryClient:
    """A client for one schema registry. Without a URL every call fails, and says which setting is missing."""

    def __init__(self, url: str | None) -> None:
        self.url = address_of(url).rstrip("/") if url else ""
        """The registry's URL without user and password."""
        self._user = unquote(parts_of(url or "")[0])
        self._calls: dict[Hashable, Future[Any]] = {}
        self._lock = threading.Lock()

    def register(self, subject: str, kind: str, text: str, *, wait_s: float) -> int | None:
        """Registers a schema under ``subject`` and returns its id, or None if the call is still running after ``wait_s``.
        Raises RegistryError."""
        path = f"/subjects/{quote(subject, safe='')}/versions"
        request = {"schemaType": kind, "schema": text}
        return self._cached((subject, text), lambda: int(self._call(path, "id", request)), wait_s)

    def schema(self, id: int | UUID, fingerprint: bytes | None) -> bytes | None:
        """Returns a schema's text, or None while the call is running. Raises Undecodable if the registry has no such
        schema, and RegistryError if it gives no answer."""

        def fetch() -> bytes:
            if isinstance(id, UUID):  # a registry without GUIDs answers with the code 404, or Apicurio with 0
                text = self._call(f"/schemas/guids/{id}", "schema", missing=(_NO_SCHEMA, 404, 0))
            else:
                text = self._call(f"/schemas/ids/{id}", "schema", missing=(_NO_SCHEMA,)) if id > 0 else None
            if text is None or (fingerprint is not None and fingerprint != _fingerprint(str(text))):
                raise Undecodable(
                    f"{self.url} has {'no' if text is None else 'another'} schema with the id {id}; restore the schema, or "
                    f"set registry_url to the producer's registry, then redrive",
                    reason="schema",
                )
            return str(text).encode()

        return self._cached((id, fingerprint), fetch, 0.0)

    def ping(self) -> None:
        """Raises RegistryError unless the registry is reachable and accepts the credentials."""
        self._call("/config", "compatibilityLevel")

    def verdict(self, subject: str, kind: str, text: str) -> tuple[bool, str]:
        """Returns whether the registry would accept a schema, and the subject's compatibility mode. Registers nothing."""
        name = quote(subject, safe="")
        request = {"schemaType": kind, "schema": text}
        mode = self._call(f"/config/{name}?defaultToGlobal=true", "compatibilityLevel", missing=(_NO_SUBJECT,)) or self._call(
            "/config", "compatibilityLevel"
        )
        path = f"/compatibility/subjects/{name}/versions{'' if mode.endswith('TRANSITIVE') else '/latest'}"
        return self._call(path, "is_compatible", request, missing=(_NO_SUBJECT, _NO_VERSION)) is not False, mode

    def _cached[T](self, key: Hashable, call: Callable[[], T], wait_s: float) -> T | None:
        """Runs ``call`` in a thread, once for all callers with the same ``key``, and returns its result, or None if it takes
        longer than ``wait_s``. A result is cached. An error is raised and not cached."""
        with self._lock:
            future: Future[T] | None = self._calls.get(key)
            if future is None:
                if len(self._calls) >= _CACHED_MAX:
                    del self._calls[next(iter(self._calls))]
                future = self._calls[key] = Future()
                threading.Thread(
                    target=_fulfil, args=(future, call), name="bothends-registry", daemon=True, **empty_context()
                ).start()
        try:
            failed = future.exception(wait_s)
        except TimeoutError:
            return None
        if failed is not None:
            with self._lock:
                self._calls.pop(key, None)
        return future.result()

    def _call(self, path: str, field: str, request: object = None, *, missing: tuple[int, ...] = ()) -> Any:
        """Calls the registry and returns one ``field`` of its answer, or None for one of the error codes in ``missing``. A 404
        without such a code is an error, since a wrong URL or a proxy gives it too."""
        status, body = self._exchange(path, request)
        try:
            answer = json.loads(body)
            return None if answer.get("error_code") in missing else answer[field]
        except ValueError, KeyError, AttributeError:
            fix = (
                ("`bothends contracts check` shows the incompatible change")
                if status == 409
                else "check registry_url, and the registry"
            )
            raise RegistryError(
                f"{self.url}{path} answered {status}: {body[:200].decode(errors='replace')!r}; {fix}",
                refused=status in (409, 422),
            ) from None

    def _exchange(self, path: str, request: object) -> tuple[int, bytes]:
        from http.client import HTTPException
        from urllib.error import HTTPError
        from urllib.request import Request, urlopen

        if not self.url:
            raise RegistryError("an event with codec= needs a schema registry; set BOTHENDS_REGISTRY_URL")
        encoded = None if request is None else json.dumps(request).encode()
        sent = Request(self.url + path, encoded, {"Content-Type": "application/vnd.schemaregistry.v1+json"})
        if self._user:
            sent.add_unredirected_header("Authorization", f"Basic {base64.b64encode(self._user.encode()).decode()}")
        try:
            try:
                response = urlopen(sent, timeout=TIMEOUT_S)
            except HTTPError as refusal:
                response = refusal
            with response:
                return response.status, response.read(_ANSWER_BYTES_MAX)
        except (OSError, HTTPException, ValueError) as error:
            raise RegistryError(f"{self.url} is not responding: {error}; check registry_url, and the registry") from error


def _fingerprint(avro: str) -> bytes:
    from bothends.base.codecs.avro import fingerprint_of

    return fingerprint_of(avro.encode())


def _fulfil[T](future: Future[T], call: Callable[[], T]) -> None:
    try:
        future.set_result(call())
    except Exception as error:
        future.set_exception(error)
