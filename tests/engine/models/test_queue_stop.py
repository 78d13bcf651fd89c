"""One history of the queue's model, which needs no search: a reader stops while it has messages."""

from tests.engine.models.test_queue_model import LEASE_S, Member, World


def test_what_a_stopped_reader_has_not_handled_goes_to_the_next():
    world = World(3)
    first, second = Member(world, 3), Member(world, 3)
    first.poll()
    world.answer_all()
    first.poll(2)
    first.handle()
    assert (world.effects, len(first.in_flight)) == ([0], 1)  # one is handled, one is handed out, and one waits in the reader
    first.stop()
    world.answer_all()
    while world.now_s < LEASE_S / 2:  # they are given back, and need not wait for their leases to end
        world.now_s += 0.5
        second.turn()
    assert world.effects == [0, 1, 2]


def test_a_stopping_reader_keeps_only_the_keys_that_still_run():
    world = World(4, keys=2)
    first, second = Member(world, 4), Member(world, 4)
    first.poll()
    world.answer_all()
    first.reader.stop_taking()
    first.poll(1)
    [slow] = first.in_flight
    while world.now_s < 3 * LEASE_S:
        world.now_s += 0.5
        first.reader.keep_only([slow.origin.offset])
        first.poll(0)
        second.turn()
    assert (slow.value, world.effects, first.losses) == (b"0", [1, 3], 0)
