"""With default settings and few events, a body leaves the database by its age."""

import pytest

from bothends import DuplicateEventId
from tests.releases.listed import BY_VERSION

pytestmark = [pytest.mark.needs("postgresql"), pytest.mark.parametrize("broker", ["postgresql"]), pytest.mark.slow]


def has_body(site, name):
    text, body = site.dumped(), f"{name} Street"
    return body in text or body.encode().hex() in text


@pytest.mark.parametrize("release", [None, pytest.param(BY_VERSION["0.2.0"], marks=pytest.mark.history)], ids=str)
@pytest.mark.parametrize("remover", ["relay", "purge"])
def test_twenty_days_after_an_event_was_handled_a_dump_has_its_body_nowhere(site, remover):
    site.place("old")
    site.work_until("old")
    assert has_body(site, "old")
    site.deploy_today()
    site.age(20)
    if remover == "purge":
        site.command("purge", "--yes")
        site.place("young")
    else:
        site.place("young")
        with site.at_work():
            site.until(lambda: "young" in site.effects() and not has_body(site, "old"))
    assert not has_body(site, "old")
    with pytest.raises(DuplicateEventId):
        site.place("young")
