"""Writes the lists that databases are compared with: `python -m tests.stores.objects`, with the services up."""

import json
import os
import tempfile
from contextlib import closing

from bothends.stores import Store, open_store, schema_detection
from bothends.stores.schema import apply, migrations
from bothends.stores.schema_detection import columns_file
from bothends.stores.steps import run
from tests.conftest import VARIABLES, fresh_database


def text_of(store: Store) -> str:
    apply(store)
    with closing(store.connect()) as connection:
        found = run(schema_detection.present(store.admin), connection)
    return "{\n" + ",\n".join(f" {json.dumps(name)}: {json.dumps(parts)}" for name, parts in found.items()) + "\n}\n"


def columns_of(store: Store) -> str:
    """Migrates an empty database step by step, and lists the tables whose columns each step changes."""
    versions, before = {}, {}
    for migration in migrations(store.dialect.name):
        apply(store, migration.number)
        with closing(store.connect()) as connection:
            now = {table: " ".join(sorted(names)) for table, names in run(store.admin.columns(), connection).items()}
        versions[migration.number] = {t: now.get(t, "") for t in sorted(now | before) if now.get(t) != before.get(t)}
        before = now
    return json.dumps(versions, indent=1) + "\n"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, fresh_database(os.environ[VARIABLES["postgresql_url"]]) as url:
        for one in (open_store(url), open_store(f"sqlite:///{folder}/objects.db")):
            columns_file(one.dialect.name).write_text(columns_of(one))
            schema_detection.expected_file(one.admin).write_text(text_of(one))
