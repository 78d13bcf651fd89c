"""Takes the pictures of the dashboard, while it mends the demo's trouble: ``python -m tests.docs.pictures``.

With a folder as its argument it writes every page there instead: light and dark, desktop and phone.
"""

from __future__ import annotations

import io
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from PIL import Image
from playwright.sync_api import Page

from tests.docs.pages import ROOT
from tests.waiting import HANG_S
from tests.web.test_browser import DESKTOP, PHONE, chromium, press

__all__ = ["demo", "mend"]


@contextmanager
def demo() -> Iterator[Page]:
    """Starts the demo, and gives its first page."""
    command = [sys.executable, "-m", "bothends", "demo", "--trouble", "--web", "--port", "0"]
    with subprocess.Popen(["env", "LOGNAME=anna", *command], stdout=subprocess.PIPE, text=True) as process:
        try:
            link = next(found[0] for line in process.stdout or () if (found := re.search(r"http://\S+token=\S+", line)))
            with chromium() as browser:
                page = browser.new_page(base_url=link, viewport=DESKTOP, device_scale_factor=1.25)
                page.set_default_timeout(HANG_S * 1000)
                page.goto(link)
                yield page
        finally:
            process.terminate()


def mend(page: Page, picture: Callable[[str], object]) -> None:
    """Does what an operator would, until all is well."""

    def visit(*names: str) -> None:
        for name in names:
            page.goto(f"/{name}")
            picture(name)

    def begin(consumer: str, button: str) -> None:
        page.goto("/")
        with page.expect_navigation():
            page.locator(".trouble", has_text=consumer).get_by_role("link", name=button).first.click()

    picture("now")
    visit("causes", "consumers", "outbox", "settings", "api", "keys")
    press(page, page.locator("tbody a").first.inner_text())
    picture("key")
    press(page, "shop.shipping")
    picture("consumer")
    begin("shop.mail", "Details")
    picture("cause")
    begin("shop.mail", "Redrive")
    page.get_by_label("Why?").fill("the mail server is back")
    picture("redrive")
    press(page, "Start the redrive")
    page.get_by_text("finished", exact=True).wait_for()
    picture("job")
    for country, code in (("Germany", "DE"), ("Spain", "ES")):
        begin("shop.shipping", "Resolve")
        picture("letter")
        event_id = page.locator("dt:text-is('Id') + dd").inner_text()
        press(page, "Edit the body…")
        body = page.get_by_role("textbox", name="Body")
        body.fill(body.input_value().replace(country, code))
        press(page, "Review the changes")
        picture("edit")
        press(page, "Save and run")
    for _ in range(2):
        begin("shop.payments", "Resolve")
        page.get_by_text("Discard…").click()
        page.get_by_label("Why?").fill("a load test")
        press(page, "Discard")
    press(page, "Overview", "Resume")
    page.get_by_role("heading", name="All is well").wait_for()
    picture("well")
    visit("audit")
    page.goto(f"/message?q={event_id}")
    picture("message")


def _take(page: Page, folder: Path | None, name: str) -> None:
    page.mouse.move(0, 0)
    for suffix in ("-phone-dark", "-phone", "-dark", ""):
        if folder or not suffix or name + suffix == "now-phone-dark":
            size = PHONE if "phone" in suffix else DESKTOP
            page.emulate_media(color_scheme="dark" if "dark" in suffix else "light")
            page.set_viewport_size(size)
            needed = page.evaluate("Math.ceil(document.getElementById('live').getBoundingClientRect().bottom + scrollY) + 32")
            page.set_viewport_size(size | {"height": max(480, min(needed, 1400 if folder else 850))})
            Image.open(io.BytesIO(page.screenshot())).save(
                (folder or ROOT / "docs/pictures") / f"web-{name}{suffix}.webp", quality=70
            )


if __name__ == "__main__":
    with demo() as first:
        first.wait_for_timeout(20_000)  # the curves need some points
        mend(first, partial(_take, first, Path(sys.argv[1]) if sys.argv[1:] else None))
