"""The pages of sagas in a real browser."""

import pytest

from tests.features.sagas.conftest import world as world
from tests.web.test_browser import browsing, look, press
from tests.web.test_sagas import MARKUP
from tests.web.test_sagas import travel as travel

pytestmark = pytest.mark.slow


@pytest.mark.needs("chromium")
@pytest.mark.parametrize("world", ["sqlite"], indirect=True)
def test_both_pages_are_readable(travel):
    with browsing(travel) as page:
        for link in ("Sagas", "Aborted", MARKUP):
            press(page, link)
            look(page)
