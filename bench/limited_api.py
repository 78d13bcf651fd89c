"""Another company's API, which counts a sliding window and the calls that are open at once. It listens on loopback."""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

__all__ = ["Api", "serving"]


class Api(ThreadingTCPServer):
    """Refuses a call if it has accepted ``per_s`` in the last second. Answers after ``answer_s``, unless it ``hangs``."""

    request_queue_size = 64

    def __init__(self, per_s: int, answer_s: float) -> None:
        super().__init__(("127.0.0.1", 0), _Call)
        self.per_s = per_s
        self.answer_s = answer_s
        self.hangs = False
        self.lock = threading.Lock()
        self.accepted: list[float] = []
        self.refused = 0
        self.open: dict[socket.socket, int] = {}
        """The process that has made each call."""
        self.most_open = 0


class _Call(BaseRequestHandler):
    server: Api

    def handle(self) -> None:
        api = self.server
        if not (request := self.request.recv(4096)):
            return
        with api.lock:
            now_s = time.monotonic()
            is_refused = len(api.accepted) >= api.per_s and now_s - api.accepted[-api.per_s] < 1.0
            api.refused += is_refused
            if not is_refused:
                api.accepted.append(now_s)
                api.open = {call: pid for call, pid in api.open.items() if not _is_closed(call, 0.0)}
                api.open[self.request] = int(request.split()[1][1:])
                api.most_open = max(api.most_open, len(api.open))
        while not is_refused and not _is_closed(self.request, api.answer_s) and api.hangs:
            pass
        with api.lock:
            api.open.pop(self.request, None)
        with suppress(ConnectionError):  # its worker was killed
            self.request.sendall(b"HTTP/1.0 %d -\r\n\r\n" % (429 if is_refused else 200))


def _is_closed(call: socket.socket, wait_s: float) -> bool:
    return bool(select.select([call], [], [], wait_s)[0])


@contextmanager
def serving(per_s: int, answer_s: float) -> Iterator[Api]:
    with Api(per_s, answer_s) as api:
        thread = threading.Thread(target=api.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield api
        finally:
            api.hangs = False
            api.shutdown()
            thread.join()
