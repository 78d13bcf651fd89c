"""Uses bothends in one way after another, and writes down the patches that each way adds. Runs as a program of its own."""

import asyncio
import json
import pkgutil
from importlib import import_module
from pathlib import Path
from queue import SimpleQueue

from tests.docs.patches.scanning import find_patched_packages, find_patches, read_attributes, read_objects

_LIBRARIES = "multiprocessing.pool sqlalchemy.ext.asyncio sqlalchemy.orm flask_sqlalchemy celery.worker celery.result django.db"
"""Imported first, so that a replacement is noticed even if it is no code of bothends."""
_OF_THE_CHECK = """aiosqlite confluent_kafka django.core.mail dramatiq.brokers.stub
faststream.rabbit grpc httpx httpx2 huey psycopg psycopg2 psycopg_pool pycurl requests rq"""
"""The check patches only the libraries that are imported."""
_LATER = ("bothends.__main__", "bothends.celery", "bothends.django", "bothends.testing", "bothends.explorer")


class Watcher:
    def __init__(self) -> None:
        self.patches: dict[str, list[str]] = {}
        self._objects: dict[str, object] = {}
        self._before = read_attributes()

    def watch(self, objects: dict[str, object]) -> None:
        self._objects = objects
        self._before = self._before | read_objects(objects)

    def note(self, heading: str) -> None:
        after = read_attributes() | read_objects(self._objects)
        self.patches[heading] = sorted(find_patches(self._before, after))
        self._before = after


def import_all(name: str, but: tuple[str, ...] = ()) -> None:
    for module in pkgutil.iter_modules(getattr(import_module(name), "__path__", []), f"{name}."):
        if module.name not in but:
            import_all(module.name)


async def use_running(watcher: Watcher) -> None:
    from bothends import running
    from tests.docs.patches.shop import handled, place, shop
    from tests.waiting import HANG_S

    watcher.watch({"loop": asyncio.get_running_loop()})
    async with running(shop, workers=False):
        place(Path("shop.db"), "embedded")
    watcher.note("Importing bothends")
    async with running(shop):
        assert await asyncio.to_thread(handled.acquire, timeout=HANG_S)


def use_flask(watcher: Watcher) -> None:
    from flask import Flask
    from flask_sqlalchemy import SQLAlchemy

    from bothends import Service
    from bothends.flask import install

    app = Flask("shop")
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{Path('shop.db').resolve()}"
    db = SQLAlchemy(app)
    watcher.watch({"flask_app": app, "db": db, "db.session": db.session})
    install(app, db, Service("flask"))


def use_django(watcher: Watcher) -> None:
    import django
    from django.conf import settings

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
    settings.configure(INSTALLED_APPS=["bothends.django"], DATABASES={"default": database}, BOTHENDS={"SERVICE": "django"})
    django.setup()
    import_all("bothends.django")


def use_celery(watcher: Watcher) -> None:
    from celery import Celery, signals

    app = Celery("shop", broker="memory://", backend="cache+memory://")

    @app.task(inbox=True)
    def send() -> None: ...

    task = app.tasks[send.name]
    watcher.watch({"celery_app": app, "celery_app.amqp": app.amqp, "task": task})
    from bothends.celery import install
    from bothends.django import service

    install(app, service)
    worker = type("Worker", (), {"app": app, "time_limit": None, "soft_time_limit": None})
    signals.worker_init.send(worker())
    import_all("bothends.celery")


def use_test_tools(watcher: Watcher) -> None:
    from bothends.explorer import explore
    from bothends.testing import Harness
    from tests.docs.patches.shop import Placed, shop

    for library in _OF_THE_CHECK.split():
        import_module(library)
    before = read_attributes()
    # In queues, which the check cannot look into: it copies whatever else the checked function refers to.
    pending, packages = SimpleQueue(), SimpleQueue()
    pending.put(before)

    def look() -> None:
        if not pending.empty():
            packages.put(find_patched_packages(pending.get()))

    with Harness(shop) as harness:
        (connection := harness.connection()).execute("begin immediate")
        shop.outbox.add(connection, Placed("tested"))
        connection.commit()
        harness.settle()
        of_harness = find_patched_packages(before)
    explore(look, [()], budget=3)
    watcher.patches["packages"] = sorted(of_harness | packages.get_nowait())


def main() -> None:
    for library in _LIBRARIES.split():
        import_module(library)
    watcher = Watcher()
    import_all("bothends", but=_LATER)
    asyncio.run(use_running(watcher))
    watcher.note("Workers")
    for heading, use in (("Flask", use_flask), ("Django", use_django), ("Celery", use_celery)):
        use(watcher)
        watcher.note(heading)
    use_test_tools(watcher)
    watcher.note("left by the test tools")
    Path("uses.json").write_text(json.dumps(watcher.patches))


if __name__ == "__main__":
    main()
