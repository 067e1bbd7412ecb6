"""The web page in a real browser. Only ci/page runs these tests; look at its screenshots after each change."""

import contextlib
import http.client
import json
import os
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright

from nodes import LONG_MS, TIMEOUT, Cluster, environment, kapu, poll

DESKTOP, PHONE = {"width": 1440, "height": 900}, {"width": 375, "height": 812}
expect.set_options(timeout=TIMEOUT * 1000)


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=os.environ["KAPU_BROWSER"], args=["--no-proxy-server"])


@pytest.fixture
def visit(browser):
    """Opens the page of a node. An error in its script, or a call to another address, fails the test."""
    errors = []
    with contextlib.ExitStack() as stack:

        def visit(node, fragment="", **options):
            context = stack.enter_context(browser.new_context(viewport=DESKTOP, ignore_https_errors=True, **options))
            page = context.new_page()
            page.on("pageerror", lambda error: errors.append(error))
            page.on("request", lambda request: request.url.startswith(node.url) or errors.append(request.url))
            page.goto(f"{node.url}/{fragment}")
            return page

        yield visit
    assert not errors


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, *[["--cluster", "production"]] * 3, partitions=16) as cluster:
        yield cluster


@pytest.fixture
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture
def wait(node):
    """Adds a waiter, which stays in line until the test ends."""
    with contextlib.ExitStack() as stack:

        def wait(name, owner, info=""):
            connection = stack.enter_context(contextlib.closing(http.client.HTTPConnection(node.address)))
            body = {"resource": name, "owner": owner, "info": info, "ttl_ms": LONG_MS, "wait_ms": LONG_MS}
            connection.request("POST", "/v1/lock", json.dumps(body))
            poll(lambda: owner in node.waiters(name))

        yield wait


def take(node, name, owner, info=""):
    return node.post("/v1/lock", resource=name, owner=owner, info=info, ttl_ms=LONG_MS).json()["fencing_token"]


def fill(node, wait):
    take(node, "payments/settlement", "batch-3", "cron@batch-3, process 4711: settle --day yesterday")
    # The page cannot order holds that have begun at almost the same time.
    poll(lambda: node.holder("payments/settlement")["held_for_ms"] > 1000)
    take(node, "deploy/shop", "runner-12", "maria@runner-12, process 880: deploy v2.41")
    for number in range(14):
        take(node, f"orders/{4200 + number}", f"shop-{number % 4}", "checkout")
    for number in range(4, 7):
        wait("payments/settlement", f"batch-{number}", "settle --day today")
    wait("deploy/shop", "runner-7", "deploy v2.42")


def shows(page, part, text):
    expect(page.locator(f"#{part}")).to_contain_text(text)


def click(page, part, label):
    page.locator(f"#{part}").get_by_text(label, exact=True).first.click()


def screenshots(page, name):
    for variant, size, scheme in [("phone", PHONE, "light"), ("dark", DESKTOP, "dark"), ("light", DESKTOP, "light")]:
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=Path(os.environ["KAPU_SCREENSHOTS"], f"{name}-{variant}.png"), caret="initial")
        assert page.evaluate("() => document.documentElement.scrollWidth") <= size["width"]


def test_an_operator_finds_a_blocked_lock_and_releases_it(node, visit, wait):
    page = visit(node)
    shows(page, "held", "No lock is held")
    shows(page, "events", "has recorded")
    screenshots(page, "empty")
    fill(node, wait)
    expect(page.locator("#blocked a")).to_have_text(["payments/settlement", "deploy/shop"])
    screenshots(page, "busy")
    page.fill("#search", "CRON")
    expect(page.locator("#blocked a, #held a")).to_have_text(["payments/settlement"])
    click(page, "blocked", "payments/settlement")
    shows(page, "details", "Waiters · 3")
    screenshots(page, "lock")
    click(page, "details", "Force release…")
    page.keyboard.press("Enter")
    expect(page.locator("#question")).to_be_hidden()
    holder = node.holder("payments/settlement")
    assert holder["owner"] == "batch-3", "the default answer must be Cancel"
    click(page, "details", "Force release…")
    shows(page, "question", f"fencing token {holder['fencing_token']}.")
    screenshots(page, "confirmation")
    click(page, "question", "Force release")
    shows(page, "details", "forced")
    assert node.holder("payments/settlement")["owner"] == "batch-4"
    click(page, "question", "Close")
    click(page, "details", "Close")
    expect(page).to_have_url(f"{node.url}/")


def test_a_late_confirmation_does_not_end_the_next_hold(node, visit):
    take(node, "a", "first")
    page = visit(node, "#lock=a")
    click(page, "details", "Force release…")
    node.post("/v1/unlock", resource="a", owner="first")
    take(node, "a", "second")
    shows(page, "details", "second")
    click(page, "question", "Force release")
    shows(page, "question", "Nothing was changed")
    assert node.holder("a")["owner"] == "second"


def test_the_history_continues_after_the_tab_was_hidden(node, visit):
    set_hidden = """(value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
    }"""
    page = visit(node, "#lock=a")
    shows(page, "details", "has recorded")
    page.evaluate(set_hidden, True)
    shows(page, "details", "not recorded")
    take(node, "a", "first")
    page.evaluate(set_hidden, False)
    shows(page, "details", "granted")


def test_the_history_of_a_session_does_not_claim_to_be_complete(node, visit):
    take(node, ".session/1/worker", "a")
    page = visit(node, "#lock=.session/1/worker")
    shows(page, "events", "has recorded")
    shows(page, "details", "not recorded")


def test_an_operator_moves_a_leader(node, visit):
    page = visit(node)
    click(page, "partitions", "Move…")
    choice = page.get_by_text("Move to node").last
    to = int(choice.inner_text().split()[-1])
    choice.click()
    shows(page, "question", "has started")
    poll(lambda: node.status()["leaders"][0] == to)


def test_hostile_texts_stay_texts(node, visit, wait):
    name = '<img src=x onerror=alert(1)>"fencing_token":1 &#%+' + "W" * 900
    take(node, name, "<img src=x>", "\u202e</script><img src=x>" + "W" * 4000)
    wait(name, "b")
    page = visit(node)
    shows(page, "blocked", "\\u{202e}</script>")
    screenshots(page, "hostile")
    click(page, "blocked", name)
    click(page, "details", "Force release…")
    assert page.locator("img").count() == 0
    click(page, "question", "Force release")
    shows(page, "question", "has ended")
    with pytest.raises(Exception, match="TrustedHTML"):
        page.evaluate("() => { document.body.innerHTML = 'a' }")


def test_dead_nodes_and_a_lost_connection_are_obvious(cluster, node, visit, wait):
    fill(node, wait)
    page = visit(node)
    cluster.nodes[2].kill()
    dead = f"No reply from node 3 ({cluster.addresses[2]}). All partitions still have a leader."
    expect(page.locator("#alerts")).to_have_text(dead)
    shows(page, "partitions", "3 no reply")
    screenshots(page, "dead-node")
    cluster.nodes[1].kill()
    shows(page, "partitions", "0 of 16")
    shows(page, "blocked", "Not known")
    screenshots(page, "no-majority")
    for fail in node.hang, node.kill:
        cluster.heal()
        expect(page.locator("#alerts")).to_be_empty()
        shows(page, "events", "has recorded")
        fail()
        shows(page, "header", "Not live")
        expect(page.get_by_text("Move…").first).to_be_disabled()
    screenshots(page, "disconnected")


def test_many_locks_and_events_do_not_hide_a_blocked_lock(node, visit, wait):
    fill(node, wait)
    kapu("bench", "--endpoints", node.address, "--hold", 20_000, "--ttl", "10m")
    page = visit(node)
    shows(page, "events", "has recorded")
    command = [os.environ["KAPU_BINARY"], "bench", "--endpoints", node.address, "--seconds", "600"]
    with subprocess.Popen(command, env=environment()) as load, contextlib.ExitStack() as stack:
        stack.callback(load.kill)
        shows(page, "events", "the cluster is busy")
        shows(page, "blocked", "payments/settlement")
        assert page.locator("*").count() < 1000
        screenshots(page, "load")
        page.fill("#search", "orders/4213")
        click(page, "held", "orders/4213")
        click(page, "details", "Record this lock")
        shows(page, "details", "has recorded")
        node.post("/v1/unlock", resource="orders/4213", owner="shop-1")
        shows(page, "details", "released")


def test_a_token_shows_only_what_its_identity_may_do(secure, visit):
    node, user = secure.nodes[0], secure.with_token("support", 'see = ["billing/"]\nforce = ["shop/"]')
    for name in "billing/run", "shop/cart", "secret":
        take(node, name, "a")
    page = visit(node, http_credentials={"username": "any", "password": user.token})
    expect(page.locator("#held a")).to_have_text(["billing/run"])
    shows(page, "events", "has recorded")
    assert page.get_by_text("Move…").count() == 0
    screenshots(page, "prefix")
    click(page, "held", "billing/run")
    shows(page, "details", "needs the permission")
    click(page, "details", "Close")
    page.select_option("#scope", "shop/")
    click(page, "held", "shop/cart")
    click(page, "details", "Force release…")
    click(page, "question", "Force release")
    shows(page, "details", "The lock is free")
    page = visit(node, http_credentials={"username": "", "password": secure.with_token("guest").token})
    shows(page, "blocked", "you need the permission")
    shows(page, "header", "3 of 3 nodes up")
