"""Records a groups file as a release's own code writes it, in ``groups/<commit>/``. ``make release`` calls ``record``."""

import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

RECORDED = Path(__file__).with_name("groups")
_WRITE = """
from bothends.stores import groups, open_store
from bothends.stores.steps import run

TopicLog = getattr(groups, "TopicLog", None) or groups.BrokerTopicInfo  # renamed in 0.4.0
store = open_store("sqlite:///shop.db")
connection, rows = store.connect_groups(), store.groups


def read(group, log, positions):
    run(rows.join(group, "member-0", "old-process", [log.topic]), connection)
    run(rows.begin(group, log.topic, log.log, dict.fromkeys(range(log.partitions), 0)), connection)
    share = run(rows.beat(group, "member-0", "old-process", [log], [log.topic], lease_s=600), connection)
    run(rows.store(group, [one._replace(position=to) for one, to in zip(share.mine, positions, strict=True)]), connection)


read("shop.killed", TopicLog("orders", "log-of-orders", 3), [7, 0, 2**62])
read("shop.stopped", TopicLog("refunds", "log-of-refunds", 2), [12, 5])
run(rows.leave("shop.stopped", "old-process"), connection)
connection.close()
"""


def record(release):
    """Writes the file as SQL, under its own name. Does nothing if that exists, or if the release has no groups file."""
    folder = RECORDED / release.commit
    if folder.exists() or not release.groups_file:
        return
    with tempfile.TemporaryDirectory() as scratch:
        subprocess.run([sys.executable, "-c", _WRITE], cwd=scratch, env=release.environment(), check=True)
        [file] = Path(scratch).iterdir()
        with closing(sqlite3.connect(file)) as db:
            stamps = [
                f"pragma {name} = {db.execute(f'pragma {name}').fetchone()[0]};" for name in ("application_id", "user_version")
            ]
            text = "\n".join([*stamps, *db.iterdump(), ""])
    folder.mkdir(parents=True)
    (folder / f"{file.name}.sql").write_text(text)
