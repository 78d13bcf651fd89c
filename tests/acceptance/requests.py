"""1,000 requests over Kafka and over RabbitMQ, while the caller, the server and the broker are killed in turn.

Each broker is a single node of this proof's own. Four requests are in flight. A request of a killed caller is asked again by
its successor, and its time still counts from the first call.
"""

from __future__ import annotations

import asyncio
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.brokers.nodes import KafkaNode, Node, RabbitMQNode
from tests.conftest import fresh_database
from tests.features.requests.bank import Deployment
from tests.waiting import until

REQUESTS, IN_FLIGHT, WITHIN_S, ANSWERED_MIN = 1_000, 4, 10.0, 990
KILLS = {150: "ask", 300: "serve", 450: "broker", 700: "ask", 850: "serve"}
"""What is killed after so many outcomes."""
PATIENCE_S = 180.0


def prove(pg: int, tell: Callable[[str], None]) -> dict[str, Any]:
    server = os.environ[f"BOTHENDS_TEST_POSTGRESQL{'' if pg == 15 else pg}_URL"]
    found = {}
    for name in ("kafka", "rabbitmq"):
        with tempfile.TemporaryDirectory() as folder, fresh_database(server) as shop, fresh_database(server) as bank:
            node = KafkaNode(Path(folder)) if name == "kafka" else RabbitMQNode(Path(folder))
            try:
                node.up()
                here = Deployment("", node.url, shop, bank)
                here.create()
                found[name] = asyncio.run(Run(here, node, tell).play())
            finally:
                node.close()
        tell(f"{name}: {found[name]}")
    return {**found, "ok": all(one["ok"] for one in found.values())}


class Run:
    def __init__(self, here: Deployment, node: Node, tell: Callable[[str], None]) -> None:
        self._here, self._node, self._tell = here, node, tell
        self._processes: dict[str, Any] = {}
        self._asked: dict[int, float] = {}
        self._outcomes: dict[int, tuple[int | str, float]] = {}

    async def play(self) -> dict[str, Any]:
        try:
            for role in ("serve", "ask"):
                await self._start(role)
            self._send(-1, PATIENCE_S)  # its answer shows that both have started
            await self._next()
            async with asyncio.TaskGroup() as tasks:
                while len(self._outcomes) < REQUESTS:
                    while (number := len(self._asked)) < min(REQUESTS, len(self._outcomes) + IN_FLIGHT):
                        self._asked[number] = time.monotonic()
                        self._send(number, WITHIN_S)
                    number, outcome, at = await self._next()
                    self._outcomes[number] = outcome, at - self._asked[number]
                    if victim := KILLS.get(len(self._outcomes)):
                        await self._kill(victim, tasks)
            return await asyncio.to_thread(self._audit)
        finally:
            for process in self._processes.values():
                if process.returncode is None:
                    process.kill()
                await process.wait()

    async def _start(self, role: str) -> None:
        self._processes[role] = await asyncio.create_subprocess_exec(
            *self._here.program(role), stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )

    def _send(self, number: int, timeout_s: float) -> None:
        self._processes["ask"].stdin.write(f"[{number}, {timeout_s}]\n".encode())

    async def _next(self) -> Any:
        return json.loads(await asyncio.wait_for(self._processes["ask"].stdout.readline(), PATIENCE_S))

    async def _kill(self, victim: str, tasks: asyncio.TaskGroup) -> None:
        self._tell(f"SIGKILL after {len(self._outcomes)} requests: {victim}")
        if victim == "broker":
            self._node.kill()
            tasks.create_task(asyncio.to_thread(self._node.up))
            return
        self._processes[victim].kill()
        await self._processes[victim].wait()
        await self._start(victim)
        for number in self._asked.keys() - self._outcomes.keys() if victim == "ask" else ():
            self._send(number, WITHIN_S)

    def _audit(self) -> dict[str, Any]:
        """Also checks the requests that timed out: each gets a reply in the end, which says truly what has happened."""
        here, outcomes = self._here, self._outcomes
        until(lambda: not here.sql(here.shop, "select 1 from {s}.requests where replied_at is null"))
        authorized = here.sql(here.shop, "select id from {s}.requests where reply_type = 'card.authorized'")
        told = {int(id[1:]) for (id,) in authorized}
        holds = Counter(here.holds())
        answered = sum(outcome == number and took_s <= WITHIN_S for number, (outcome, took_s) in outcomes.items())
        faults = {
            "wrong_answers": sum(outcome not in (number, "timeout", "expired") for number, (outcome, _) in outcomes.items()),
            "double_effects": holds.total() - len(holds),
            "untrue_replies": len(told ^ holds.keys()),
        }
        return {
            "answered_in_time": answered,
            "timeouts": sum(isinstance(outcome, str) for outcome, _ in outcomes.values()),
            "median_s": round(statistics.median(took_s for _, took_s in outcomes.values()), 3),
            **faults,
            "ok": answered >= ANSWERED_MIN and not any(faults.values()),
        }
