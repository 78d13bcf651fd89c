"""The menu in a real browser."""

import pytest
from playwright.sync_api import expect

from tests.web.conftest import one_store
from tests.web.test_browser import browsing, look
from tests.web.test_menu import ALL, OPTIONAL, Deploy, add_timer
from tests.web.test_menu import deploy as deploy

pytestmark = pytest.mark.slow


@one_store
@pytest.mark.needs("chromium")
def test_the_menu_of_a_live_page_follows_the_database(deploy: Deploy) -> None:
    shop = deploy()
    with browsing(shop) as page:
        links = page.get_by_role("navigation").get_by_role("link")
        assert links.count() == len(ALL - OPTIONAL)
        look(page)
        add_timer(shop)
        expect(links.filter(has_text="Scheduled")).to_be_visible()
