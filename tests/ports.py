"""Ports for servers that cannot take port 0, or that come back on the same port."""

import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager

# BSD lets a second socket have the port only if the addresses differ.
_ADDRESS = "127.0.0.1" if sys.platform == "linux" else ""


@contextmanager
def reserved_port() -> Iterator[int]:
    """Yields a port that the system gives to nobody else until the block ends.

    The socket that holds it never listens. So connections are refused, until a server with SO_REUSEADDR listens there.
    """
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((_ADDRESS, 0))
        yield holder.getsockname()[1]
