"""Drives every page and every act in Chromium. Any console error, breach of the content policy or foreign request fails."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright
from starlette.responses import HTMLResponse
from starlette.routing import compile_path

from bothends.core.limits import AppliedLimit
from bothends.core.start_markers import StartMarkerCallInfo
from bothends.stores.outages import outage_rows
from bothends.stores.outages.circuit import CircuitBreakerRecord, CircuitState, circuit_name
from bothends.web.access import SESSION_S
from bothends.web.routes import ROUTES
from tests.waiting import HANG_S
from tests.web.conftest import one_store
from tests.web.shop import EVIL, OPERATOR, SHOP_ROUTES, STOCK, Shop, served

pytestmark = [one_store, pytest.mark.needs("chromium"), pytest.mark.slow]
expect.set_options(timeout=HANG_S * 1000)
PAGES = [route for route in SHOP_ROUTES if route.template]
DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 375, "height": 740}
FLAWS = """() => {
  const all = (selector) => [...document.querySelectorAll(selector)];
  const light = (colour) => colour.match(/[\\d.]+/g).slice(0, 3).map((part) => part / (colour.startsWith("rgb") ? 255 : 1))
    .reduce((sum, part, n) => sum + [.2126, .7152, .0722][n] * ((part + .055) / 1.055) ** 2.4, .05);
  const behind = (one, colour = getComputedStyle(one).backgroundColor) =>
    colour === "rgba(0, 0, 0, 0)" ? behind(one.parentElement) : colour;
  const faint = (one) => Math.abs(Math.log(light(getComputedStyle(one).color) / light(behind(one)))) < Math.log(4.5);
  return [
    ...document.documentElement.scrollWidth > innerWidth ? ["wider than the screen"] : [],
    ...all("h1").length === 1 ? [] : ["not one heading"],
    ...[...all("input:not([type=hidden]), textarea").filter((one) => !one.labels.length && !one.ariaLabel),
        ...all("a, button:not([hidden]), svg:not([aria-hidden])").filter((one) => !one.textContent.trim()),
        ...all("body *").filter((one) => one.textContent.trim() && faint(one)),
        ...all("#live img, body script")].map((one) => one.outerHTML.slice(0, 200))];
}"""
"""Finds what is too wide, has no name for a screen reader, has too little contrast, or was smuggled in."""


@contextmanager
def chromium() -> Iterator[Browser]:
    """Starts a browser. Tests cannot share one: while Playwright runs, no asynchronous test can run in this thread."""
    path = os.environ.get("BOTHENDS_TEST_CHROMIUM") or shutil.which("chromium")
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=path, args=["--disable-gpu"]) as browser:
        yield browser


@contextmanager
def browsing(shop: Shop, *expected: str, **options: Any) -> Iterator[Page]:
    """Gives a page on which Anna has signed in. ``expected`` are parts of complaints that the test provokes."""
    complaints: list[str] = []
    with served(shop.dashboard) as url, chromium() as browser:
        page = browser.new_page(base_url=url, **options)
        page.set_default_timeout(HANG_S * 1000)
        page.on(
            "console",
            lambda said: (
                complaints.append(f"{said.text} at {said.location['url']}") if said.type in ("error", "warning") else None
            ),
        )
        page.on("pageerror", lambda error: complaints.append(str(error)))
        page.on("request", lambda sent: None if sent.url.startswith(f"{url}/") else complaints.append(sent.url))
        page.goto("/login")
        assert page.evaluate(FLAWS) == []
        page.get_by_label("Token").fill(OPERATOR)
        press(page, "Sign in")
        yield page
    assert [one for one in complaints if not any(part in one for part in (f"(Unauthorized) at {url}/login", *expected))] == []


def press(page: Page, *names: str) -> None:
    """Presses buttons and follows links, by the names that a screen reader says."""
    for name in names:
        with page.expect_navigation():
            page.get_by_role("button", name=name, exact=True).or_(page.get_by_role("link", name=name, exact=True)).first.click()


def look(page: Page) -> None:
    """Checks the page light and dark, on a desktop and on a phone."""
    page.evaluate("document.querySelectorAll('details').forEach((one) => { one.open = true; })")
    for size in (DESKTOP, PHONE):
        page.set_viewport_size(size)
        for scheme in ("light", "dark"):
            page.emulate_media(color_scheme=scheme)
            assert page.evaluate(FLAWS) == [], (page.url, size, scheme)


def test_every_page_is_readable(shop: Shop) -> None:
    shop.run("r1", StartMarkerCallInfo("orders", "r1", "order.created", b"k7", 2))
    shop.run("r2,r3", worker="elsewhere/1:7:7")
    with browsing(shop, "/nowhere") as page:
        card = page.locator("section", has=page.get_by_role("heading", name=STOCK))
        for answer in ("ValueError: no", "First 2 h ago", "Owner team-stock", "Redrive 2…"):
            expect(card).to_contain_text(answer)
        page.keyboard.press("Tab")
        expect(page.get_by_role("link", name="Skip to the content")).to_be_focused()
        for address in [*map(shop.address, PAGES), "/message?q=k1", "/dead-letters/inventory/4", "/resend", "/nowhere"]:
            assert page.goto(address).ok or address == "/nowhere"
            look(page)


def test_a_message_cannot_attack_its_reader(shop: Shop) -> None:
    shop.poison()
    before = shop.tables()
    with browsing(shop, viewport=PHONE) as page:
        for route in PAGES:
            assert page.goto(shop.address(route)).ok
            assert page.evaluate(FLAWS) == [], route.path
            assert "<img src=x" in page.text_content("main") or route.template in ("settings", "api", "sagas")
        page.goto("/dead-letters/inventory/1/edit")
        page.get_by_role("textbox", name="Body").fill(EVIL)
        press(page, "Review the changes")
        expect(page.locator(".diff")).to_contain_text(EVIL)
        look(page)
    assert shop.tables() == before


def test_a_form_on_another_port_cannot_act(shop: Shop) -> None:
    """The browser sends the cookie along, since it is the same site."""
    with browsing(shop, "127.0.0.1") as page:
        form = f'<form method=post action="{page.url}consumer/pause"><button name=consumer value={STOCK}>Win</button></form>'
        with served(HTMLResponse(form)) as other:
            page.goto(other)
            press(page, "Win")
        expect(page.get_by_role("alert")).to_contain_text("nothing was changed")
    assert shop.acts() == []


def act_on_dead_letters(page: Page) -> None:
    press(page, "Details")
    page.get_by_text("Put on hold…").click()
    page.get_by_label("Note").fill("fix on Monday")
    press(page, "Put on hold")
    expect(page.get_by_role("status")).to_contain_text("on hold until")
    page.locator(".item", has_text="fix on Monday").get_by_role("link", name="Details").click()
    press(page, "End the hold", "Redrive 2…", "Start the redrive", "Cancel the rest", "Back to the overview", "Details")
    page.get_by_label("Select dead letter 2").check()
    page.get_by_text("Discard…").click()
    press(page, "Discard selected")
    page.goto("/dead-letters/inventory/4")
    page.get_by_label("Yes: do not call again").check()
    page.get_by_label("If yes: the call").fill("null")
    press(page, "Redrive")
    page.goto("/dead-letters/inventory/3")
    edit(page)


def mute_and_unmute(page: Page) -> None:
    card = page.locator(".trouble", has=page.get_by_role("heading", name="outbox inventory"))
    card.get_by_text("Mute…").click()
    card.get_by_label("Problem").select_option("outbox_late")
    card.get_by_label("Note").fill("the broker is being moved")
    assert page.evaluate(FLAWS) == []
    card.get_by_role("button", name="Mute").click()
    expect(page.locator(".card", has_text="the broker is being moved")).to_contain_text("The oldest event has waited")
    expect(page.locator(".trouble", has_text="The oldest event has waited")).to_have_count(0)
    press(page, "Unmute")
    expect(card).to_contain_text("The oldest event has waited")


def act_on_missing_events(page: Page) -> None:
    press(page, "Overview", "Repair…", "Resend them…", "Resend")
    expect(page.get_by_role("status")).to_contain_text("1 event")
    press(page, "Resend other events…")
    page.get_by_label("Ordering keys").fill("k 0\nk1\n")
    press(page, "Dry run")
    expect(page.get_by_role("alert")).to_contain_text("either for named consumers or for all")
    page.get_by_label("Or for all consumers").check()
    press(page, "Dry run")
    expect(page.locator(".command")).to_contain_text("--key 'k 0' --key k1 --all-consumers")
    press(page, "Resend")
    page.get_by_text("Dismiss…").click()
    press(page, "Dismiss")
    expect(page.get_by_role("heading", name="No event is known to be missing")).to_be_visible()


def edit(page: Page) -> None:
    press(page, "Edit the body…")
    page.get_by_role("textbox", name="Body").fill('{"order_id": "k",\n"sku": "ü"}')
    press(page, "Review the changes")
    expect(page.locator(".diff")).to_contain_text('+  "sku": "ü"')
    press(page, "Save and run")


@pytest.mark.parametrize(
    "options",
    [
        {"viewport": DESKTOP},
        {"viewport": PHONE, "color_scheme": "dark", "java_script_enabled": False},
    ],
    ids=["script", "no script"],
)
def test_every_act_can_be_carried_out_in_the_browser(shop: Shop, options: dict[str, Any]) -> None:
    posted: list[str] = []
    # "Retry all" changes nothing once the retry is due.
    shop.shelf.sql("update {s}.blocked_keys set next_at = {in:hour_s} where state = 'retrying'", hour_s=3_600)
    with browsing(shop, "Unauthorized", **options) as page:
        root = page.url.rstrip("/")
        page.on("request", lambda sent: posted.append(sent.url.removeprefix(root)) if sent.method == "POST" else None)
        act_on_dead_letters(page)
        page.goto("/keys")
        page.get_by_text("Retry all…").click()
        press(page, "Retry now", "k1", "Retry now", "k5")
        edit(page)
        press(page, "k5")
        page.get_by_text("Skip…").click()
        press(page, "Skip message", "Consumers")
        page.get_by_text("Pause…").click()
        press(page, "Pause", "Overview", "Resume", "Outbox", "Retry now")
        act_on_missing_events(page)
        press(page, "Limits")
        page.get_by_text("Change…").click()
        page.get_by_label("Maximum concurrent calls").fill("3")
        press(page, "Set the limit", "Reset", "Scheduled")
        page.get_by_text("Cancel…").first.click()
        press(page, "Cancel event", "order.created")
        page.get_by_text("Run now…").click()
        press(page, "Run now", "Overview")
        mute_and_unmute(page)
        press(page, "Sign out")
        expect(page.get_by_role("heading")).to_have_text("Sign in")
    for route in (route for route in ROUTES if (route.method, route.format) == ("POST", "html")):
        assert any(map(compile_path(route.path)[0].match, posted)), f"no test presses the button of {route.path}"
    assert shop.acts() == [
        "dead hold",
        "dead release",
        "dead redrive",
        "dead cancel",
        "dead discard",
        "dead redrive",
        "dead edit",
        "dead redrive",
        "keys retry",
        "dead redrive",
        "keys retry",
        "keys replace",
        "keys skip",
        "consumers pause",
        "consumers resume",
        "outbox retry",
        "outbox resend",
        "outbox resend",
        "missing dismiss",
        "limits set",
        "limits reset",
        "scheduled cancel",
        "scheduled run",
        "mute",
        "unmute",
    ]
    assert shop.shelf.one("select body from {s}.parked where id = 'm3'") == '{"order_id":"k","sku":"ü"}'.encode()


def test_a_minified_page_is_live_and_a_login_page_of_the_host_is_not(shop: Shop) -> None:
    def minify(route: Any) -> None:
        answer = route.fetch()
        route.fulfill(response=answer, body=re.sub(r'="([\w-]+)"', r"=\1", answer.text()))

    with browsing(shop) as page:
        page.route(page.url, minify)
        shop.letter("new", b"k9")
        page.wait_for_function(
            "() => !document.getElementById('ended').hidden || document.getElementById('dead').textContent == 5"
        )
        assert page.get_by_role("alert").count() == 0
        page.route(page.url, lambda route: route.fulfill(content_type="text/html", body='<p data-id="live">Sign in'))
        expect(page.get_by_role("alert")).to_contain_text("Your session has ended")


def test_a_live_page_follows_pauses_and_says_when_its_numbers_are_old(shop: Shop) -> None:
    with browsing(shop, "Unauthorized", "ERR_INTERNET_DISCONNECTED", "htmx:") as page:
        count = page.locator(".tile", has_text="Dead letters").locator("b")
        press_pause = page.locator("#pause").click
        press_pause()
        shop.letter("new", b"k9")
        assert page.evaluate("new Promise((done) => addEventListener('htmx:beforeRequest', (e) => done(e.defaultPrevented)))")
        expect(count).to_have_text("4")
        page.context.set_offline(True)
        press_pause()
        expect(page.get_by_role("alert")).to_contain_text("is not responding")
        page.context.set_offline(False)
        expect(count).to_have_text("5")
        expect(page.locator("nav #dead")).to_have_text("5")
        expect(page.get_by_role("alert")).to_have_count(0)
        page.goto("/keys")
        shop.now_s += SESSION_S
        expect(page.get_by_role("alert")).to_contain_text("Your session has ended")
        press(page, "Sign in again")
        page.get_by_label("Token").fill(OPERATOR)
        press(page, "Sign in")
        expect(page.get_by_role("heading", level=1)).to_have_text("Waiting keys")


def test_without_its_database_a_page_says_so_and_a_sign_out_does_not_claim_success(shop):
    with browsing(shop, "(Service Unavailable)", "(Unauthorized)") as page:
        shop.shelf.sql("alter table {s}.meta rename to away")
        expect(page.get_by_role("alert")).to_contain_text("The database of inventory lacks the right bothends tables")
        look(page)
        page.reload()
        look(page)
        press(page, "Sign out")
        expect(page.get_by_role("alert")).to_contain_text("This browser is signed out, but the session has not ended")
        look(page)
        shop.shelf.sql("alter table away rename to {s}.meta")
        press(page, "Back to the overview")
        expect(page.get_by_label("Token")).to_be_visible()


def test_the_overview_shows_the_error_that_a_finding_leaves_out(shop):
    query = "update {s}.parked set reason = 'handler_error', attempts = 1, error = :error, parked_at = {ago:s} where id = 'p2'"
    shop.shelf.sql(query, error=f"KeyError: {'x' * 300}", s=3_600)
    with browsing(shop) as page:
        expect(page.locator(".item", has_text="keeps failing")).to_contain_text("KeyError: xxx")
        look(page)


def test_an_outage_is_shown_and_can_be_tried_now(shop):
    shelf = shop.shelf
    number = shelf.consumer()
    now_s = shelf.run(outage_rows.read(shelf.admin, number)).now_s
    circuit = CircuitBreakerRecord(1, now_s - 7_200, now_s + 3_000, CircuitState.OPEN, system=EVIL[:100])
    name = circuit_name("order.created", AppliedLimit.of_value("", "<b>acme</b>", is_secret=False))
    shelf.run(outage_rows.write(shelf.admin, number, name, circuit, None))
    with browsing(shop) as page:
        expect(page.locator("main")).to_contain_text("order.created (for some values of by=) has waited")
        look(page)
        press(page, STOCK)
        expect(page.locator("main")).to_contain_text(f"order.created (for <b>acme</b>) has waited 2 h for {EVIL[:100]}")
        look(page)
        press(page, "Try now")
    found = shelf.run(outage_rows.read(shelf.admin, number))
    assert found.by_name[name].is_due(found.now_s)
