"""When absent events on a queue count as overdue, with a stand-in for the queue and a clock of the test's."""

from types import SimpleNamespace as Stub

import pytest

from bothends.features.lost_events.consumer_progress import QueueConsumerCatchUpProgress
from bothends.features.lost_events.verifier import QUIET_S


@pytest.mark.parametrize(("lease_s", "waits_s", "questions"), [(None, 75, 1), (15, 75, 1), (300, 600, 2)])
def test_the_wait_outlasts_the_lease_of_a_dead_worker(lease_s, waits_s, questions):
    asked = []
    queues = Stub(state=lambda group, topic: asked.append(topic) or Stub(oldest_s=None, lease_s=lease_s))
    progress = QueueConsumerCatchUpProgress(queues, "ledger", ["orders"], lambda _: True, QUIET_S)
    assert next(second for second in range(0, 1000, 5) if progress.caught_up_to(1, second)) == waits_s
    assert len(asked) == questions


def test_a_long_wait_is_as_long_for_later_moments_as_for_the_first():
    progress = QueueConsumerCatchUpProgress(Stub(state=lambda group, topic: None), "ledger", ["orders"], lambda _: True, 3600)
    waits_s = [second - progress.caught_up_to(second, second) for second in range(1, 12_000)][3600:]
    assert 3600 <= min(waits_s) <= max(waits_s) <= 3610
