"""procrastinate: one worker with a task for each consumer, and a pool of up to eight.

Verbs: install, add FIRST COUNT, add-singly FIRST COUNT TRAFFIC, work.
"""

from __future__ import annotations

import sys

import procrastinate
import uvloop

from bench.replicas.shape import database, given, say_ready, single_messages, wait_outside


async def main(verb: str, *words: str) -> None:
    shape = given()
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=database(), min_size=1, max_size=8))

    async def run(consumer: int, id: int) -> None:
        began = await wait_outside(consumer, id, shape.wait_s)
        await app.connector.execute_query_async("insert into done values (%(c)s, %(id)s, %(at)s)", c=consumer, id=id, at=began)

    tasks = [app.task(name=f"c{number}", queue=f"c{number}")(run) for number in range(shape.consumers)]
    async with app.open_async():
        if verb == "install":
            await app.schema_manager.apply_schema_async()
        elif verb == "add":
            first, count = map(int, words)
            for number, task in enumerate(tasks):
                await task.batch_defer_async(*({"consumer": number, "id": id} for id in range(first, first + count)))
        elif verb == "add-singly":
            for id, topics in single_messages(*words):
                jobs = [tasks[number].configure().make_new_job(consumer=number, id=id) for number in shape.consumers_of(topics)]
                await app.job_manager.batch_defer_jobs_async(jobs)
        else:
            say_ready()
            await app.run_worker_async(concurrency=shape.at_once, delete_jobs="always")


if __name__ == "__main__":
    uvloop.run(main(sys.argv[1], *sys.argv[2:]))
