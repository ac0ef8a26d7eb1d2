"""The dashboard as an operator uses it: it keeps the reader's place, offers what the token allows, and says what is true."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from tollgate.v1 import permit_pb2, resource_pb2

import browser
from browser import Browser, forget_failed_requests, until_text
from fixtures.cluster import Cluster
from fixtures.limits import seconds
from harness import free_ports

pytestmark = pytest.mark.skipif(browser.NAME is None, reason="chromium is missing: the dashboard is not tried")

ADMINISTRATOR = "the-first-administrators-secret-token"


@pytest.fixture(scope="module")
def single() -> Iterator[Cluster]:
    """A cluster of one node. Each test defines its own resources."""
    with Cluster(ports=free_ports(nodes=1)) as cluster:
        yield cluster


@pytest.fixture
def closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A node that requires tokens. It has a paused resource with a held slot and a key, and a template."""
    (file := tmp_path / "administrator.token").write_text(ADMINISTRATOR)
    with Cluster(tmp_path, free_ports(nodes=1)) as cluster:
        define(cluster, "crm", "5 at once", keys=["main"])
        define(cluster, "t/*", "10/day")
        acquire(cluster, "crm")
        cluster.command("resource", "pause", "crm")
        # The harness waits for its cluster without a token.
        (node,) = cluster.nodes
        node.kill()
        node.command += ["--require-tokens", f"--administrator-token-file={file}"]
        node.start()
        monkeypatch.setenv("TOLLGATE_TOKEN", ADMINISTRATOR)
        cluster.command("cluster", "status")
        yield cluster


def definition(name: str, *limits: str, **fields: Any) -> str:
    lines = [f"{field} = {json.dumps(value)}" for field, value in {"name": name, "limits": limits, **fields}.items()]
    return "\n".join(["[[resource]]", *lines, ""])


def define(cluster: Cluster, name: str, *limits: str, **fields: Any) -> None:
    cluster.apply(definition(name, *limits, **fields))


def acquire(cluster: Cluster, name: str, consumer: str = "", lease: int = 600, cost: int = 1) -> str:
    request = permit_pb2.AcquirePermitRequest(resource=name, consumer=consumer, lease=seconds(lease), cost=cost)
    permit: str = cluster.nodes[0].permits.AcquirePermit(request, timeout=30).granted.permit_id
    assert permit
    return permit


def stored(cluster: Cluster, name: str) -> resource_pb2.Resource:
    return cluster.nodes[0].resources.GetResource(resource_pb2.GetResourceRequest(name=name), timeout=30)


def visit(page: Browser, cluster: Cluster, name: str = "") -> None:
    page.open(f"http://{cluster.nodes[0].client}/#/{name and 'resource/' + quote(name, safe='')}")


def click(page: Browser, selector: str) -> None:
    page.until(f"document.querySelector({selector!r})")
    page.evaluate(f"document.querySelector({selector!r}).click()")


def type_into(page: Browser, selector: str, text: str) -> None:
    page.until(f"document.querySelector({selector!r})?.checkVisibility()")
    page.evaluate(f"document.querySelector({selector!r}).focus({{preventScroll: true}})")
    page.send("Input.insertText", text=text)


def texts(page: Browser, selector: str) -> list[str]:
    found: list[str] = page.evaluate(f"[...document.querySelectorAll({selector!r})].map(element => element.textContent)")
    return found


def confirm(page: Browser) -> None:
    click(page, "dialog[open] .yes")
    page.until("!document.querySelector('dialog').open")


def sign_in(page: Browser, token: str) -> None:
    type_into(page, "#token", token)
    page.press("Enter", "\r")


def create_token(cluster: Cluster, name: str, allow: str, resources: str = "**") -> str:
    secret: str = cluster.command("token", "create", name, f"--allow={allow}", f"--resource={resources}")["secret"]
    return secret


# The list scrolls on its own, as it does above a table of deferred calls.
SCROLLING_LIST = """
document.adoptedStyleSheets = [new CSSStyleSheet()];
document.adoptedStyleSheets[0].replaceSync(".resources { max-height: 42rem; overflow-y: auto }");
"""

VIEW = """document.querySelector('.resources > li') && JSON.stringify({
  search: document.querySelector('#filter').value,
  pressed: [...document.querySelectorAll('[aria-pressed=true]')].map(button => button.dataset.key),
  first: document.querySelector('.resources > li').dataset.key,
  position: [scrollY, document.querySelector('.resources').scrollTop],
})"""


def test_the_search_filter_page_period_and_position_survive_a_reload_and_going_back(page: Browser) -> None:
    with Cluster(ports=free_ports(nodes=1)) as cluster:
        names = [f"crm/{number:03}" for number in range(230)]
        cluster.apply("".join(definition(name, "1/day") for name in ["billing", *names]))
        for name in names:
            cluster.nodes[0].resources.PauseResource(resource_pb2.PauseResourceRequest(name=name), timeout=30)
        page.send("Page.addScriptToEvaluateOnNewDocument", source=SCROLLING_LIST)
        visit(page, cluster)
        until_text(page, ".tile.stopped strong", "230")
        type_into(page, "#filter", "crm")
        for button in (".tile.stopped", "[data-period=week]"):
            click(page, button)
            page.until(f"document.querySelector({button!r}).ariaPressed === 'true'")
        click(page, "button[data-key=Next]")
        page.until("document.querySelector('.resources > li').dataset.key === 'crm/200'")
        page.evaluate("scrollTo(0, 300); document.querySelector('.resources').scrollTo(0, 500)")
        view = page.evaluate(VIEW)
        assert json.loads(view) == {"search": "crm", "pressed": ["stopped", "week"], "first": "crm/200", "position": [300, 500]}

        page.evaluate("window.isOld = true")
        page.send("Page.reload")
        assert page.until(f"!window.isOld && {VIEW}") == view
        for way_back in ("history.back()", "document.querySelector('.heading a').click()"):
            click(page, "[data-key='crm/210'] a")
            until_text(page, ".heading", "crm/210")
            assert page.evaluate("scrollY") == 0 and texts(page, "[aria-pressed=true]") == ["Last week"]
            page.evaluate(way_back)
            assert page.until(VIEW) == view


def test_the_bare_address_keeps_its_position_and_focus_for_the_keyboard(page: Browser) -> None:
    place = "document.querySelector('.resources > li') && JSON.stringify([scrollY, document.activeElement.id || document.activeElement.text])"
    with Cluster(ports=free_ports(nodes=1)) as cluster:
        cluster.apply("".join(definition(f"crm/{number:02}", "1/day") for number in range(40)))
        page.open(f"http://{cluster.nodes[0].client}/")
        type_into(page, "#filter", "cr")
        page.evaluate("scrollTo(0, 300); window.isOld = true")
        page.send("Page.reload")
        assert json.loads(page.until(f"!window.isOld && {place}")) == [300, "filter"]
        page.send("Input.insertText", text="m")
        assert page.evaluate("document.activeElement.value") == "crm"

        for search in ("", "crm"):
            page.replace_page()
            page.open(f"http://{cluster.nodes[0].client}/")
            type_into(page, "#filter", search)
            while page.evaluate("document.activeElement.text") != "crm/20":
                page.press("Tab")
            before = page.evaluate(place)
            assert json.loads(before)[0] > 0
            page.press("Enter", "\r")
            until_text(page, ".heading", "crm/20")
            page.evaluate("history.back()")
            assert page.until(place) == before


def test_pausing_again_shows_the_existing_pause_and_keeps_it_by_default(single: Cluster, page: Browser) -> None:
    define(single, "paused", "10/day", keys=["main"])
    single.command("resource", "pause", "paused", "--reason=contract ended")
    visit(page, single, "paused")
    click(page, ".why [data-action=pause]")
    until_text(page, "dialog[open]", "already paused until resumed (contract ended)")
    confirm(page)
    assert stored(single, "paused").pause == permit_pb2.Pause(reason="contract ended")

    pause = resource_pb2.PauseResourceRequest(name="paused", key="main", duration=seconds(7 * 86_400), reason="rotation")
    single.nodes[0].resources.PauseResource(pause, timeout=30)
    click(page, "td [data-action=pause]")
    until_text(page, "dialog[open]", "(rotation)")
    confirm(page)
    (key,) = stored(single, "paused").key_statuses
    assert key.pause.reason == "rotation" and key.pause.left.seconds > 6 * 86_400


@pytest.mark.parametrize("action", ["pause", "resume"])
def test_a_dialog_asks_again_if_a_pause_has_begun_since_it_opened(single: Cluster, page: Browser, action: str) -> None:
    name = f"race/{action}"
    define(single, name, "10/day")
    single.command("resource", "pause", name, "--for=1h")
    visit(page, single, name)
    click(page, f".why [data-action={action}]")
    until_text(page, "dialog[open]", "paused for")
    single.command("resource", "pause", name)

    click(page, "dialog[open] .yes")

    until_text(page, "dialog[open] .refusal", "Nothing was changed")
    until_text(page, "dialog[open] .existing", "paused until resumed")
    assert stored(single, name).HasField("pause") and not stored(single, name).pause.HasField("left")
    confirm(page)
    assert stored(single, name).HasField("pause") == (action == "pause") and not stored(single, name).pause.HasField("left")


def test_the_dialog_of_an_instance_names_its_own_pause_and_shortens_it_only_on_purpose(single: Cluster, page: Browser) -> None:
    define(single, "tenants/*", "10/day")
    single.command("resource", "pause", "tenants/acme", "--for=24h", "--reason=unpaid")
    single.command("resource", "pause", "tenants/*", "--for=48h", "--reason=migration")
    visit(page, single, "tenants/acme")
    click(page, ".why [data-action=pause]")
    until_text(page, "dialog[open] .existing", "(unpaid). A new pause replaces that one.")
    until_text(page, "dialog[open]", "(migration). If that is the vendor's wait or a template's pause, it stays.")
    page.evaluate("document.querySelector('#duration').value = '600s'")

    click(page, "dialog[open] .yes")
    until_text(page, "dialog[open] .refusal", "(unpaid), and the new pause would end sooner")
    assert stored(single, "tenants/acme").own_pause.left.seconds > 23 * 3_600

    click(page, "#shorten")
    confirm(page)
    instance = stored(single, "tenants/acme")
    assert instance.own_pause.left.seconds <= 600 and instance.pause.reason == "migration"
    forget_failed_requests(page)


def test_the_dialog_of_a_key_begins_with_its_state(single: Cluster, page: Browser) -> None:
    define(single, "keys", "10/day", keys=["leaked"])
    single.command("resource", "key", "keys", "leaked", "disabled")
    single.command("resource", "pause", "keys", "--key=leaked")
    visit(page, single, "keys")
    until_text(page, "[data-key=Keys]", "disabled, paused until resumed")
    click(page, "[data-action=key]")
    confirm(page)
    assert stored(single, "keys").key_statuses[0].state == resource_pb2.KEY_STATE_DISABLED


def test_a_request_that_waits_for_a_slot_is_not_called_full_speed(single: Cluster, page: Browser) -> None:
    define(single, "busy", "25 at once")
    for _ in range(25):
        acquire(single, "busy")
    waiting = single.nodes[0].permits.AcquirePermit.future(permit_pb2.AcquirePermitRequest(resource="busy", max_wait=seconds(600)))
    visit(page, single)
    until_text(page, ".resources [data-key=busy]", "New calls must wait")
    click(page, ".resources [data-key=busy] a")
    until_text(page, ".why", "New calls must wait")
    assert single.command("resource", "why", "busy")["sentences"][0].startswith("New calls must wait, because all 25 slots")
    waiting.cancel()


def define_one_slot(cluster: Cluster, name: str) -> None:
    """The slot stays taken for long after its lease."""
    cluster.apply(f'resource = [{{ name = "{name}", limit = [{{ name = "calls", kind = "concurrency", slots = 1, quarantine = "30m" }}] }}]')


def test_the_slot_of_a_timed_out_call_is_shown_and_freed_after_a_warning(single: Cluster, page: Browser) -> None:
    define_one_slot(single, "slow")
    single.command("release", acquire(single, "slow"), "--outcome=timeout")
    visit(page, single, "slow")
    until_text(page, ".why", "tollgate resource reset slow --limit calls")
    until_text(page, ".limits", "1 held · 1 by calls that were given up")
    until_text(page, "[data-key='Given up'] .legend", "unanswered 1")

    click(page, "[data-action=reset]")
    until_text(page, "dialog[open]", "only if you know that the vendor has finished them")
    assert len(single.command("resource", "usage", "slow")["held"]) == 1
    confirm(page)

    page.until("!document.querySelector('[data-action=reset], [data-key=slots]')")
    acquire(single, "slow")


def test_an_expired_lease_has_its_end_and_no_release_and_a_late_release_raises_no_alert(single: Cluster, page: Browser) -> None:
    define_one_slot(single, "crashed")
    permit = acquire(single, "crashed", lease=1)
    visit(page, single, "crashed")
    until_text(page, "[data-key=slots]", "expired, free in")
    page.until("document.querySelector('.why').textContent.includes('Recently, 1 lease')")
    assert texts(page, "main [data-action]") == ["Pause …", "Resume …", "Reset calls …"]
    assert "tollgate release" not in texts(page, ".why")[0]

    # This is the dialog of a reader who pressed the button just before the lease expired.
    button = json.dumps({"action": "release", "name": "crashed", "of": permit})
    page.evaluate(f"void import('/dashboard/actions.js').then(actions => actions.perform(document.querySelector('dialog'), {button}))")
    click(page, "dialog[open] .yes")

    until_text(page, "dialog[open] .refusal", "has expired")
    assert [leases["outlasted"] for leases in single.command("resource", "usage", "crashed")["expired_leases"]] == [0]
    until_text(page, "[data-key='Given up'] .legend", "expired leases 1")
    forget_failed_requests(page)


@pytest.mark.parametrize("cause", ["unanswered", "expired"])
def test_a_slot_of_a_call_that_was_given_up_is_not_called_full_speed(single: Cluster, page: Browser, cause: str) -> None:
    define_one_slot(single, cause)
    permit = acquire(single, cause, lease=1 if cause == "expired" else 600)
    if cause == "unanswered":
        single.command("release", permit, "--unanswered")
    wait = r"New calls must wait \d+m"
    visit(page, single)
    page.until(f"/{wait}/.test(document.querySelector('.resources [data-key={cause}]')?.innerText)")
    click(page, f".resources [data-key={cause}] a")
    page.until(f"/{wait}/.test(document.querySelector('.why')?.innerText)")
    assert re.match(wait, single.command("resource", "why", cause)["sentences"][0])


def test_the_week_lists_all_consumers_by_their_use_with_dates(single: Cluster, page: Browser) -> None:
    define(single, "shared", "1000/day")
    by_use = ["zeta", "beta", "omega", "alpha", "kappa", "delta"]
    for place, consumer in enumerate(by_use):
        acquire(single, "shared", consumer, cost=60 - 10 * place)
    panel = "[data-key='Quota used by']"
    visit(page, single, "shared")
    click(page, "[data-period=week]")
    until_text(page, panel, "Show by day")

    assert texts(page, f"{panel} .legend span") == by_use
    assert texts(page, f"{panel} thead th") == ["Day", *by_use]
    date = r"\w{3},? \d+ \w{3,4}"
    assert re.fullmatch(rf"total since {date},? (at )?\d\d:\d\d \S+", texts(page, f"{panel} .period")[0])
    assert all(re.match(date, label) for label in texts(page, f"{panel} :is(tbody th, .axis span:not(:last-child))"))


def test_the_first_page_after_signing_in_has_the_alerts(closed: Cluster, page: Browser) -> None:
    visit(page, closed)
    # Time stands still, so no remembered error can expire.
    page.until("document.querySelector('#access')?.hidden === false")
    page.evaluate("for (const clock of [Date, performance]) { const now = clock.now(); clock.now = () => now; }")
    sign_in(page, ADMINISTRATOR)
    text = page.until("document.querySelector('.resources') && document.body.innerText")
    assert "Nothing is granted for crm" in text and "Could not load" not in text
    forget_failed_requests(page)


def test_a_token_gets_only_the_buttons_that_it_may_use_and_can_sign_out(closed: Cluster, page: Browser) -> None:
    actions = "[...new Set([...document.querySelectorAll('[data-action]')].map(button => button.dataset.action))]"
    all_of_crm = ["pause", "resume", "release", "key"]
    for name, allow, resources, of_crm, of_template in (
        ("viewer", "reading", "**", [], []),
        ("tenants", "reading,administration", "crm,t/*", all_of_crm, []),
        ("operator", "reading,administration", "crm,t/**", all_of_crm, ["pause", "resume"]),
    ):
        visit(page, closed, "crm")
        sign_in(page, create_token(closed, name, allow, resources))
        until_text(page, "#account", name)
        until_text(page, "main", "Held slots: 1")
        assert page.evaluate(actions) == of_crm
        visit(page, closed, "t/*")
        until_text(page, ".heading", "t/*")
        assert page.evaluate(actions) == of_template
        click(page, "#sign-out")
        page.until("document.querySelector('#access')?.hidden === false")
        assert not texts(page, ".why, #sign-out") and "token" not in page.evaluate("Object.keys(sessionStorage).join()")
    forget_failed_requests(page)


def test_a_valid_token_is_not_called_broken_on_a_page_that_it_does_not_cover(closed: Cluster, page: Browser) -> None:
    visit(page, closed, "crm")
    sign_in(page, create_token(closed, "tenants", "reading", "t/**"))
    until_text(page, "#problem", "This token may not read this page")
    forget_failed_requests(page)


def test_each_of_many_slots_can_be_found_and_released(single: Cluster, page: Browser) -> None:
    define(single, "wide", "200 at once")
    permits = [acquire(single, "wide", "sync" if number < 110 else "export") for number in range(150)]
    shown = "[data-key=slots] td code"
    visit(page, single, "wide")
    until_text(page, "[data-key=slots]", "Rows 1 to 100 of 150")
    first = texts(page, shown)
    click(page, "[data-key=slots] [data-key=Next]")
    until_text(page, "[data-key=slots]", "Rows 101 to 150 of 150")
    assert sorted(first + texts(page, shown)) == sorted(permits)

    type_into(page, "[data-key=slots] input", "export")
    until_text(page, "[data-key=slots]", "Rows 1 to 40 of 40")
    click(page, f"[data-action=release][data-of='{permits[-1]}']")
    confirm(page)
    until_text(page, "[data-key=slots]", "Rows 1 to 39 of 39")
    assert sorted(texts(page, shown)) == sorted(permits[110:-1])


def test_each_of_many_consumers_is_listed(single: Cluster, page: Browser) -> None:
    define(single, "crowded", "200 at once")
    for number in range(101):
        acquire(single, "crowded", f"worker-{number}")
    visit(page, single, "crowded")
    click(page, "[data-key=consumers] [data-key=Next]")
    until_text(page, "[data-key=consumers]", "Rows 101 to 101 of 101")


def test_the_search_box_keeps_the_focus_while_the_last_alert_closes(page: Browser) -> None:
    with Cluster(ports=free_ports(nodes=1)) as cluster:
        define(cluster, "crm", "10/day")
        cluster.command("resource", "pause", "crm")
        visit(page, cluster)
        until_text(page, ".alerts", "Nothing is granted for crm")
        type_into(page, "#filter", "c")
        cluster.command("resource", "resume", "crm")
        page.until("!document.querySelector('.alerts')")
        page.send("Input.insertText", text="rm")
        assert page.evaluate("[document.activeElement.id, document.activeElement.value]") == ["filter", "crm"]


def test_a_row_keeps_the_focus_while_it_moves_up(single: Cluster, page: Browser) -> None:
    single.apply(definition("moving/a", "10/day") + definition("moving/b", "10/day"))
    visit(page, single)
    type_into(page, "#filter", "moving/")
    page.until("document.querySelectorAll('.resources > li').length === 2")
    page.evaluate("document.querySelector(\"[data-key='moving/b'] a\").focus()")
    single.command("resource", "pause", "moving/b")
    page.until("document.querySelector('.resources > li').dataset.key === 'moving/b'")
    assert page.evaluate("document.activeElement.textContent") == "moving/b"


def test_a_paused_template_with_a_resumed_instance_is_not_called_stopped(page: Browser) -> None:
    with Cluster(ports=free_ports(nodes=1)) as cluster:
        define(cluster, "t/*", "10/day")
        for name in ("t/a", "t/b"):
            acquire(cluster, name)
        cluster.command("resource", "pause", "t/*")
        cluster.command("resource", "resume", "t/b")
        visit(page, cluster)
        until_text(page, ".resources .limited", "The template grants nothing to new instances")
        until_text(page, ".alerts", "except for some of its instances")
        assert texts(page, ".tile.stopped strong") == ["1"]
        click(page, ".resources a")
        until_text(page, ".why.limited", "1 instance still grants permits.")
        why = cluster.command("resource", "why", "t/*")
        assert why["state"] == "limited" and "Nothing is granted" not in str(why)


@pytest.mark.parametrize("names", [["o`brien", "`", "``a` b"], ["W" * 128, "x" * 200], ["-", "", "others"]], ids=["backticks", "long", "reserved"])
def test_any_consumer_is_plain_text_in_an_intact_table(single: Cluster, page: Browser, names: list[str]) -> None:
    resource = f"names/{len(names[0])}"
    define(single, resource, f"{len(names)} at once")
    for name in names:
        acquire(single, resource, name)
    shown = sorted(name or "(no name)" for name in names)
    visit(page, single, resource)
    page.until(f"document.querySelectorAll('[data-key=\"Quota used by\"] .legend li').length === {len(names)}")
    # The rows must survive a refresh.
    single.command("resource", "pause", resource, "--reason=Ann`s test")
    until_text(page, ".why", f"(Ann`s test). tollgate resource resume {resource} ends that.")

    for cells in ("[data-key=slots] td:first-child", "[data-key=consumers] td:first-child", "[data-key='Quota used by'] .legend span"):
        assert sorted(texts(page, cells)) == shown
    assert set(filter(None, names)) <= set(texts(page, ".why code"))
    page.evaluate("document.querySelectorAll('details').forEach(folded => folded.open = true)")
    overflowing = "[...document.querySelectorAll('html, .table, .panel, .legend span')].filter(box => box.scrollWidth > box.clientWidth)"
    assert page.evaluate(f"{overflowing}.map(box => box.outerHTML.slice(0, 80))") == []


def test_the_card_of_a_limit_says_what_it_allows(single: Cluster, page: Browser) -> None:
    month = 'name = "monthly"\nkind = "fixed_window"\namount = 5000\nanchor = "month"\ntime_zone = "Europe/Paris"\nscope = "consumer"'
    even = 'name = "even"\nkind = "leaky_bucket"\namount = 7\nperiod = "2s"'
    tables = "".join(f"[[resource.limit]]\n{limit}\n" for limit in (month, even))
    single.apply(definition("cards", "10/min burst 100", "25 at once", "190/10s") + tables)
    visit(page, single, "cards")
    for text in ("10 per 1m, burst 100", "25 at once", "190 per 10s", "7 per 2s", "5,000 per month (Europe/Paris)", "for each consumer"):
        until_text(page, ".limits", text)
