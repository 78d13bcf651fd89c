"""Deletes a consumer group, in a process of its own.

Only an admin client can delete a group. If that request runs out of time and its connection then ends, the client aborts its
process (librdkafka issue 4605). This file is also the child's program, so it imports nothing of bothends.
"""

import json
import os
import subprocess
import sys
import time
from typing import Any

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient

_START_S = 20.0
"""Seconds for the child to start, on a busy machine."""


def delete_group(settings: dict[str, Any], group: str, timeout_s: float) -> None:
    """Deletes the group. Raises KafkaException if that failed, or was not confirmed."""
    plain = {name: value for name, value in settings.items() if isinstance(value, str | int | float)}  # no callbacks
    token = settings["oauth_cb"](settings.get("sasl.oauthbearer.config")) if "oauth_cb" in settings else None
    task = json.dumps([plain, token, group, timeout_s]).encode()  # not as arguments: other users could read a password there
    try:
        command = [sys.executable, "-P", __file__]
        process = subprocess.run(command, input=task, capture_output=True, timeout=_START_S + timeout_s, check=False)
    except subprocess.TimeoutExpired:
        raise KafkaException(KafkaError(KafkaError._TIMED_OUT)) from None
    if process.returncode != 0:
        stderr = process.stderr.decode(errors="replace").strip()[-200:]
        why = f"the Kafka client exited with status {process.returncode} ({stderr}); try again"
        raise KafkaException(KafkaError(KafkaError._FAIL, why))
    code = int(process.stdout.split()[-1])
    if code not in (KafkaError.NO_ERROR, KafkaError.GROUP_ID_NOT_FOUND):
        raise KafkaException(KafkaError(code))


def _main() -> None:
    settings, token, group, timeout_s = json.load(sys.stdin.buffer)
    if token is not None:
        settings["oauth_cb"] = lambda _: (token[0], time.time() + _START_S + timeout_s, *token[2:])
    client, code = AdminClient(settings), KafkaError.NO_ERROR
    try:
        client.delete_consumer_groups([group], request_timeout=timeout_s)[group].result()
    except KafkaException as error:
        code = error.args[0].code()
    os.write(sys.stdout.fileno(), b"\n%d" % code)
    os._exit(0)  # freeing the client would end its connections


if __name__ == "__main__":
    _main()
