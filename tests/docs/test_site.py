"""The site that `make docs` builds. Sphinx itself fails for broken links."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.docs.pages import ROOT
from tests.docs.python_reference import PUBLIC
from tests.web.test_browser import DESKTOP, PHONE, chromium

pytestmark = pytest.mark.slow

LOADED = re.compile(r'<(?:script|img|iframe|source|link)\s[^>]*(?:src|href)="([^"]+)"')
HIDDEN_PIXELS = "[...document.querySelectorAll('.table-wrapper')].map(table => table.scrollWidth - table.clientWidth)"


@pytest.mark.needs("chromium")
def test_the_site_is_built_and_can_be_read() -> None:
    """This is one test, because tests in several processes would each build the site, which takes a minute."""
    done = subprocess.run(["make", "docs"], cwd=ROOT, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
    assert done.returncode == 0, done.stdout
    site = ROOT / "build" / "site"
    assert (site / "searchindex.js").is_file()
    assert_nothing_is_loaded_from_other_hosts(site)
    assert_the_api_page_shows_only_public_names(site)
    assert_tables_fit_wide_and_narrow_windows(site)


def assert_nothing_is_loaded_from_other_hosts(site: Path) -> None:
    loaded = [one for page in site.rglob("*.html") for one in LOADED.findall(page.read_text("utf-8"))]
    assert any("furo" in one for one in loaded)
    assert [one for one in loaded if "//" in one] == []


def assert_the_api_page_shows_only_public_names(site: Path) -> None:
    page = (site / "docs/reference/python.html").read_text("utf-8")
    shown = set(re.findall(r'<dt class="sig sig-object py" id="([^"]+)"', page))
    assert "bothends.Outbox.add" in shown
    assert shown - {*PUBLIC, *(f"{name}.{member}" for name, members in PUBLIC.items() for member in members)} == set()


def assert_tables_fit_wide_and_narrow_windows(site: Path) -> None:
    with chromium() as browser:
        page = browser.new_page()
        for name in ("patterns", "reference/kafka", "reference/metrics"):
            page.goto((site / f"docs/{name}.html").as_uri())
            for window in (DESKTOP, PHONE):
                page.set_viewport_size(window)
                assert set(page.evaluate(HIDDEN_PIXELS)) == {0}, (name, window)
