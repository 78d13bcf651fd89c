"""Every column is either emptied by ``bothends erase``, or known to have no content of a message.

After a migration has added a column, decide which it is. If it can have content, let ``features/erasure/`` remove it, plant a
text in it in ``tests/cli/test_erase.py``, and add it to ``docs/reference/stored-data.md``.
"""

import json
from importlib.resources import files

import pytest

_EVENT = "id source type topic key body content_type time version attributes headers"
_RECORD = "topic type record_log record_partition record_offset timestamp_ms position attempts crashes redrives"

ERASED = {
    "audit": "target reason detail",
    "blocked_keys": "consumer topic keyed key state next_at epoch lease_until worker since line turn",
    "celery_calls": "message stamps note letter",
    "dead_letters": "body headers error history key record_key keyed",
    "delayed": f"{_EVENT} seq lane deliver_at",
    "effects": "result outputs error key",
    "held": f"{_EVENT} seq lane state passed attempts next_at reason error owner_request held_at",
    "inbox": "result",
    "kept": "events ids",
    "outbox": f"{_EVENT} seq xid key_lane deliver_at",
    "parked": f"{_RECORD} consumer keyed key source id hash record_key body headers dead_letter reason error history parked_at",
    "redrive_jobs": "decisions",
    "requests": "reply",
    "resent_keys": "consumer resend topic key probes newest at",
    "runs": "call",
    "sagas": "consumer key id record format started status phase fire_at alarm_at trouble closed",
    "sessions": "call",
    "tasks": "call outcome unique_key",
    "timers": f"{_EVENT} name due_at latest_at moves error strict",
}
"""A table whose rows are deleted has all of its columns here."""

STAYS = {
    "ids and hashes, by which nothing runs twice and no loss is hidden": {
        "celery_calls": "id task_id caused_by",
        "dead_letters": "source message_id hash edited_hash",
        "dropped": "consumer id source at",
        "effects": "source message_id",
        "given_ids": "id source given_at",
        "inbox": "source id hash",
        "manifests": "pages",
        "requests": "id source hash",
        "runs": "messages",
        "tasks": "id source",
    },
    "digests of keys, by which an erasure finds these rows": {
        "effects": "key_digest",
        "inbox": "key_digest",
        "requests": "key_digest",
    },
    "the key and its version, without which later versions would wait": {"sequences": "consumer topic key reached"},
    "digests of keys and of the values of limits, which end by themselves": {
        "limit_counters": "name",
        "outages": "keys probe",
        "runs": "slots",
    },
    "what bothends says about ids, counts and its own faults, and never quotes a message": {
        "meta": "name value",
        "redrive_jobs": "refusals request",
        "relays": "detail reason",
    },
    "an operator's words about many messages, which nothing ties to a key": {"dead_holds": "note", "redrive_jobs": "reason"},
    "names from the code, states, counts, positions and times": {
        "audit": "id at by verb",
        "celery_calls": "task queue state due_at deadline changed_at attempts refusals worker deliveries starts uses_inbox "
        "revoked failed",
        "celery_workers": "queue name live_until busy_until",
        "consumer_hours": "consumer hour handled copies redelivered",
        "consumers": "id name group_name former database service owner started_at start_at topics broker topic_ids paused "
        "parked_full seen_at processed purged_until",
        "dead_counts": "id hour consumer fingerprint letters",
        "dead_holds": "consumer fingerprint by until",
        "dead_letters": f"{_RECORD} id consumer owner state reason fingerprint at changed_at",
        "effects": "consumer name state runs worker lease_until decided_by started_at changed_at",
        "group_members": "group_name name token topics seen",
        "group_positions": "group_name log number topic position epoch member",
        "inbox": "consumer state changed_at expires",
        "kept": "id source topic at count size manifest pages",
        "kept_topics": "source topic outbox began listed added listed_at busy_at ended",
        "limit_counters": "slot_at expires turns",
        "manifests": "id consumer origin number since count missing",
        "outages": "consumer handler version state system call since next_at serial proven probes pace",
        "parked_seq": "one last_value",
        "redrive_jobs": "id state by consumers fingerprint rate stop_after_failures total waiting done failed_again skipped "
        "refused paced next_at at changed_at",
        "redrive_letters": "job sent position letter state redrives",
        "relay_lanes": "lane relay",
        "relay_log": "messages relay ready slot published position",
        "relay_progress": "id relay lanes hwm snapshot published at",
        "relays": "id name pid host process started_at lease_s lease_until boot boot_until state wants source",
        "requests": "type asked_at deadline replied_at reply_type reply_version replies",
        "runs": "id consumer worker backend_pid alone crashes opened voided lapses by_sessions",
        "sessions": "name beat lease_s worker renewed run",
        "sources": "id consumer topic source outbox epoch began number gaps since until stated ended unverified quiet_since "
        "checked_at",
        "tasks": "consumer topic state due keep_s check_at",
    },
}
"""By the reason why."""


def columns_of(store):
    objects = json.loads((files("bothends.stores") / "migrations" / store / "objects.json").read_text())
    return {
        (table.removeprefix("bothends_"), part.split()[1])
        for table, parts in objects.items()
        for part in parts
        if part.startswith("column ")
    }


def test_every_column_is_erased_or_known_to_have_no_content():
    decided = [(table, one) for group in (ERASED, *STAYS.values()) for table, names in group.items() for one in names.split()]
    there = columns_of("postgresql") | columns_of("sqlite")
    assert sorted(there - set(decided)) == [], "nobody has decided whether `bothends erase` must empty these columns"
    assert sorted(decided) == sorted(there)


@pytest.mark.parametrize("table", ERASED)
def test_the_manual_names_each_table_with_content(table, pytestconfig):
    assert f"`{table}`" in (pytestconfig.rootpath / "docs/reference/stored-data.md").read_text()
