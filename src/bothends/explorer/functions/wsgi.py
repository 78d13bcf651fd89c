"""Sends sample requests to a WSGI application, as its server would."""

from __future__ import annotations

import io
import sys
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any
from urllib.parse import unquote_to_bytes

from bothends.explorer.functions.samples import SampleHttpRequest
from bothends.explorer.functions.web import WebAppCaller


class WsgiCaller(WebAppCaller):
    def __init__(self, code: Any, samples: list[object], app: Any) -> None:
        super().__init__(code, samples, app)
        self.late_remedy = (
            "do the work and commit before `return`: what runs when the response is closed comes after the answer"
        )

    @property
    def is_async(self) -> bool:
        return False

    def send(self, sample: SampleHttpRequest, acknowledge: Callable[[], None]) -> None:
        with self.answering(sample) as response, ExitStack() as stack:

            def start_response(status: str, headers: list[tuple[str, str]], *_: object, **__: object) -> object:
                response.begin(int(status[:3]), headers)
                return response.add

            if self.is_django:  # the next request may come to another thread
                stack.callback(sys.modules["django.db"].connections.close_all)
            body = self.app(self._environ(sample), start_response)
            if hasattr(body, "close"):
                stack.callback(body.close)
            for part in body:  # a generator's code runs only now
                response.add(part)
            if self.is_success(sample, response):
                acknowledge()

    def _environ(self, request: SampleHttpRequest) -> dict[str, Any]:
        path, _, query = request.path.partition("?")
        headers = {name.upper().replace("-", "_"): _as_latin(value) for name, value in self.headers_of(request).items()}
        return {
            "REQUEST_METHOD": request.verb,
            "SCRIPT_NAME": "",
            "PATH_INFO": unquote_to_bytes(path).decode("latin-1"),
            "QUERY_STRING": _as_latin(query),
            "CONTENT_TYPE": headers.pop("CONTENT_TYPE"),
            "CONTENT_LENGTH": headers.pop("CONTENT_LENGTH"),
            "SERVER_NAME": headers["HOST"].partition(":")[0],
            "SERVER_PORT": "443",
            "SERVER_PROTOCOL": "HTTP/1.1",
            "REMOTE_ADDR": "127.0.0.1",
            **{f"HTTP_{name}": value for name, value in headers.items()},
            "wsgi.version": (1, 0),
            "wsgi.url_scheme": "https",
            "wsgi.input": io.BytesIO(request.body),
            "wsgi.errors": io.StringIO(),
            "wsgi.multithread": True,
            "wsgi.multiprocess": True,
            "wsgi.run_once": False,
        }


def _as_latin(text: str) -> str:
    """Returns the UTF-8 bytes of ``text`` as a Latin-1 string, which is how WSGI passes them."""
    return text.encode().decode("latin-1")
