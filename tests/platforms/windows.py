"""What Windows lacks, taken from the interpreter that imports this. Python's own modules need it here, so they come first."""

import asyncio
import multiprocessing
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time

LENT = (asyncio, multiprocessing, subprocess, tempfile)
"""Imported before."""


def _pair() -> tuple[socket.socket, socket.socket]:
    """As Python makes one there."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        one = socket.create_connection(server.getsockname())
        return one, server.accept()[0]


socket.socketpair = _pair  # type: ignore[assignment]
for name in ("fcntl", "grp", "pwd", "resource", "termios"):
    sys.modules[name] = None  # type: ignore[assignment]
for module, names in (
    (os, ("fork", "getuid", "geteuid", "getpgid", "killpg", "register_at_fork", "uname")),
    (signal, ("SIGCHLD", "SIGKILL", "SIGSTOP", "pthread_kill")),
    (socket, ("AF_UNIX", "SOCK_NONBLOCK", "SOCK_CLOEXEC")),
    (time, ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC", "clock_gettime")),
):
    for name in names:
        delattr(module, name)
