"""The whole path with real processes: the demo's trouble is mended with the buttons that the first page leads to."""

import pytest

from tests.docs.pages import ROOT
from tests.docs.pictures import demo, mend

pytestmark = pytest.mark.slow


@pytest.mark.needs("chromium")
def test_an_operator_mends_the_demo_and_the_docs_show_each_page() -> None:
    seen: list[str] = []
    with demo() as page:
        mend(page, seen.append)
    reference = (ROOT / "docs/reference/dashboard.md").read_text("utf-8")
    assert [name for name in seen if f"web-{name}.webp" not in reference] == []
