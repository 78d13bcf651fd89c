"""Entries that bothends has written are read in bulk, with the results of the general way."""

from hypothesis import given
from hypothesis import strategies as st

from bothends.brokers.contract import Outgoing, Partition
from bothends.brokers.redis.entries import FOREIGN, entry_of, id_of, own_records, record_of

PARTITION = Partition("t", 3)
VALUES = st.sampled_from([b"", b"none", b"\xff"])
OWN = st.builds(
    entry_of,
    st.builds(
        Outgoing,
        st.just("t"),
        st.none() | VALUES,
        st.none() | VALUES,
        st.lists(st.tuples(st.sampled_from(["a", "body", "\udcff"]), VALUES), max_size=2),
    ),
    st.sampled_from([b"1790000000123", b"1790000000124"]),
)
OTHER = st.sampled_from([[b"x", b"y"], [b"body", b"1", b"key", b"k", b"at", b""], [b"body", b"1", b"key", b"k", b"at", b"1"]])


@given(st.lists(OWN), st.lists(OTHER, max_size=1), OWN)
def test_the_entries_before_the_first_of_another_program_are_read_in_bulk(own, other, behind):
    entries = [(id_of(7 * number).encode(), fields) for number, fields in enumerate(own + other + [behind] * len(other))]
    assert own_records(PARTITION, "log", entries) == [record_of(PARTITION, "log", *entry) for entry in entries[: len(own)]]


@given(OWN, st.sampled_from([FOREIGN - 1, FOREIGN, 1_790_000_000_123 << 21]))
def test_ids_of_other_programs_are_left_to_the_general_way(fields, offset):
    assert own_records(PARTITION, "log", [(id_of(offset).encode(), fields)]) == []
