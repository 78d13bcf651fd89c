"""Creates the tables of an embedded log, or upgrades a file from an earlier format, in one transaction."""

import re
import sqlite3
import uuid

from bothends.errors import ConfigError
from bothends.stores.groups import sqlite_tables

FORMAT = 3
_APPLICATION_ID = 0x626F7468
_TOPICS = """
create table topics (
    id integer primary key autoincrement, name text not null unique, partitions integer not null, log text not null unique
);
"""
_OWNERS = "create table owners (grp text primary key, database text not null, place text not null) without rowid;"
_GROUPS = """
insert into bothends_group_positions (group_name, log, number, topic, position, epoch)
    select grp, log, number, name, offset, {epoch} from positions join topics on id = topic;
drop table positions;
drop table claims;
drop table members;
"""
_FROM = {
    0: f"""
create table meta (name text primary key, value text not null) without rowid;
{_TOPICS}
create table partitions (
    topic integer not null, number integer not null, low integer not null default 0, high integer not null default 0,
    primary key (topic, number)
) without rowid;
create table records (
    topic integer not null, number integer not null, offset integer not null, key blob, value blob,
    headers blob not null, at_ms integer not null, primary key (topic, number, offset)
) without rowid;
{_OWNERS}""",
    1: f"""
alter table topics rename to topics_without_ids;
{_TOPICS}
insert into topics select id, name, partitions, lower(hex(randomblob(16))) from topics_without_ids;
drop table topics_without_ids;
{_OWNERS}{_GROUPS.format(epoch=0)}""",
    2: _GROUPS.format(epoch="epoch"),
}
"""For each earlier format, the statements that upgrade it to the current one. 0 is an empty file. The tables of consumer groups
are created before these run."""


def prepare(connection: sqlite3.Connection, path: str) -> None:
    """Creates or upgrades the log's tables, so that the file has the current format. Raises ConfigError if the file is not a
    bothends log or was written by a later release."""
    if _format(connection, path) == FORMAT:
        return
    connection.execute("begin immediate")
    if (before := _format(connection, path)) != FORMAT:  # another process may have upgraded it meanwhile
        for statement in filter(str.strip, re.sub("--.*", "", sqlite_tables() + _FROM[before]).split(";")):
            connection.execute(statement)
        connection.execute("insert or ignore into meta values ('id', ?)", [uuid.uuid4().hex])
        connection.execute(f"pragma application_id = {_APPLICATION_ID}")
        connection.execute(f"pragma user_version = {FORMAT}")
    connection.execute("commit")


def _format(connection: sqlite3.Connection, path: str) -> int:
    version, application, has_tables = connection.execute(
        "select *, exists (select 1 from sqlite_master) from pragma_user_version, pragma_application_id"
    ).fetchone()
    if not version and not has_tables:
        return 0
    if application != _APPLICATION_ID or not version:
        raise ConfigError(f"{path!r} is a database, but not a bothends log: give the broker a file of its own")
    if version != FORMAT and version not in _FROM:
        raise ConfigError(
            f"the log {path!r} was written by another version of bothends (format {version}, this one has "
            f"{FORMAT}); upgrade bothends"
        )
    return int(version)
