"""An event that names no topic is read from the topic to which its service sends it."""

from dataclasses import dataclass

import pytest

from bothends import Service, event
from bothends.admin.doctor import _consumer_risks
from bothends.testing import Harness


@event("dose.forgotten", key="pet")
@dataclass
class Forgotten:
    pet: str


@dataclass
class State: ...


@pytest.mark.parametrize("is_saga", [False, True], ids=["handler", "saga"])
def test_the_default_topic_is_read_and_named(is_saga: bool, caplog: pytest.LogCaptureFixture) -> None:
    vet, pets = Service("vet"), []
    declare = vet.saga("nag", state=State, key="pet").starts if is_saga else vet.consumer("nag").handle
    declare(Forgotten)(lambda forgotten, ctx: pets.append(forgotten.pet))
    vet.consumer("told", topic="vet.events").handle(Forgotten)(lambda forgotten: None)
    with Harness(vet) as h:
        with h.session() as session, session.begin():
            vet.outbox.add(session, Forgotten("rex"))
        h.settle()
    assert pets == ["rex"]
    [warning] = [record for record in caplog.records if "topic_assumed" in record.getMessage()]
    [risk] = [risk for one in vet.consumers.values() for risk in _consumer_risks(one, None) if "topic-assumed" in str(risk)]
    assert "vet.events" in str(vars(warning))
    assert "vet.events" in str(risk)
