"""The page in a real browser, with the data of a large cluster."""

import copy
import time
from collections.abc import Iterator

import pytest

from kingbus.admin.api.schema import time_text
from kingbus.admin.health.next_step import NO_RESTART_TEXT
from tests.support import shown_page
from tests.support.browser import Page, opened_page
from tests.support.health.reports import Facts, healthy_report, source, warns
from tests.support.health.sites import DOWN, LONG_WAIT, paused
from tests.support.page_layout import PHONE, check_layout, on_first_screen, texts
from tests.support.shown_page import NO_PAST, Teller, busy_past, estate, guarded, lags, leaves, teller
from tests.support.waiting import wait_for

pytestmark = pytest.mark.process
Opened = tuple[Teller, Page]
ROWS = "[...document.querySelectorAll('#replicas th')]"
SCROLLER = "document.querySelector('#table .scroll')"


@pytest.fixture(scope="module")
def healthy() -> Facts:
    return healthy_report()


@pytest.fixture(scope="module")
def opened(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Opened]:
    with teller() as node, opened_page(tmp_path_factory.mktemp("page") / "profile") as page:
        yield node, page


def show(opened: Opened, facts: Facts, past: Facts = NO_PAST) -> Opened:
    node, page = opened
    node.tell(facts, past)
    page.resize(1440, 900)
    page.run("document.body.replaceChildren()")
    page.open(node.url)
    page.see("Relay members")
    return opened


def names(page: Page) -> list[str]:
    return list(page.run(f"{ROWS}.map((each) => each.textContent)"))


def test_status_page_shows_the_one_lagging_replica_of_1000_without_scrolling(opened: Opened, healthy: Facts) -> None:
    """Its problem and its row, which nothing covers; and no replica is left out."""
    facts = estate(healthy, 1000)
    name = lags(facts, 776, 250)
    _, page = show(opened, facts)
    assert len(names(page)) == 1000
    seen = """[...document.querySelectorAll('.problem p, #replicas tr:first-child > *')]
        .filter((each) => {
            const { left, bottom, width } = each.getBoundingClientRect();
            return each.contains(document.elementFromPoint(left + width / 2, bottom - 2));
        }).map((each) => each.textContent)"""
    for width, height in ((1440, 900), (390, 844)):
        page.resize(width, height)
        wanted = {f"replica {name} is lagging, 4 min behind in receiving", name, "lagging", "4 min behind"}
        assert wanted <= set(page.run(seen))
        assert page.run("document.documentElement.scrollWidth") <= width


def site(healthy: Facts, instances: int, replicas: int) -> Facts:
    facts = estate(copy.deepcopy(healthy), replicas)
    guarded(facts, instances)
    return facts


@pytest.mark.parametrize(("instances", "replicas"), [(1, 0), (3, 2), (64, 1000)])
def test_topology_of_any_size_is_fully_drawn_and_fits_every_screen_size(
    opened: Opened, healthy: Facts, instances: int, replicas: int
) -> None:
    facts = site(healthy, instances, replicas)
    _, page = show(opened, facts, busy_past())
    drawn = "[...document.querySelectorAll('[data-address]')].map((each) => each.dataset.address)"
    assert sorted(page.run(drawn)) == sorted(row["address"] for row in facts["source"]["instances"])
    others = sum(int(text.split()[0]) for text in texts(page, ".group strong"))
    assert others == replicas - (instances - 1), "no server is drawn twice"
    assert len(texts(page, "#instance-rows tr")) == instances
    check_layout(page)
    page.resize(*PHONE)
    assert len(on_first_screen(page, "#answers dd")) == 4


def test_a_planned_restart_offers_no_command_to_copy(opened: Opened, healthy: Facts) -> None:
    facts = site(healthy, 3, 2)
    facts["source"] |= paused() | DOWN | {"source_semi_sync": LONG_WAIT}
    _, page = show(opened, facts)
    (step,) = texts(page, ".problem .action")
    assert step.startswith("wait: ann has paused the guards")
    assert texts(page, ".problem .caution") == [NO_RESTART_TEXT]
    assert not page.run("document.querySelectorAll('.problem button').length")
    check_layout(page)


def test_a_relay_without_managed_servers_shows_no_empty_panels(opened: Opened, healthy: Facts) -> None:
    _, page = show(opened, estate(healthy, 0))
    panels = "[...document.querySelectorAll('.panel')].filter((each) => each.checkVisibility())"
    assert page.run(f"{panels}.map((each) => each.id)") == ["health", "topology", "counts"]
    assert texts(page, "#answers dd") == []
    check_layout(page)


def test_topology_view_highlights_dead_and_at_risk_servers_among_64_instances(opened: Opened, healthy: Facts) -> None:
    facts = site(healthy, 64, 63)
    suspect, dead = shown_page.becomes_suspect(facts, 30), shown_page.dies(facts, 50)
    _, page = show(opened, facts)
    assert texts(page, "#member-1 .server.warning strong") == [suspect]
    assert texts(page, ".away .server.down strong") == [dead]
    assert texts(page, ".server:has(.successor) strong") == ["db01.example.net:3306"]
    assert {suspect, dead} <= set(texts(page, "#instance-rows th")[:4])
    assert texts(page, "#health.warning #verdict strong") == ["WARNING"]
    check_layout(page)


def test_the_instance_table_shows_role_lag_and_failover_eligibility(opened: Opened, healthy: Facts) -> None:
    facts = site(healthy, 3, 2)
    facts["source"]["instances"][1]["seconds_behind"] = 2
    facts["source"]["instances"][2]["role"] = "former-source"
    dead = shown_page.dies(facts, 2)
    _, page = show(opened, facts)
    page.see(
        "Instance\tRole\tState\tLag\tPriority\tFitness\tVerified",
        "replica\treplicating\t2 s\t50\tsuccessor\tnever",
        f"{dead}\tformer primary\tdown\t\t50\tunfit: Connection refused",
    )
    assert texts(page, "#sources .server.down strong") == [dead]


def test_status_page_shows_a_failover_in_the_headline_with_all_its_steps(opened: Opened, healthy: Facts) -> None:
    facts, now = site(healthy, 3, 2), time_text(time.time())
    change = {"candidate": "10.0.0.9:3306", "replaces": "10.0.0.8:3306", "by_guard": True}
    facts["source"]["promotion"] = {"state": "done", "time": now, **change}
    steps = [{"time": now, "kind": "source", "text": f"{at} {'word ' * 99}"} for at in range(9)]
    _, page = show(opened, facts, NO_PAST | {"failover_steps": steps, "lately": steps[::-1]})
    assert texts(page, "#health.warning #verdict strong") == ["FAILED OVER"]
    assert texts(page, ".timeline span") == [each["text"] for each in steps]
    is_cut = "(each) => each.scrollHeight > each.clientHeight"
    assert not page.run(f"[...document.querySelectorAll('#failover *')].some({is_cut})")
    check_layout(page)


def test_long_names_containing_html_are_escaped_and_fit_the_layout(opened: Opened, healthy: Facts) -> None:
    facts, name = site(healthy, 3, 2), "<img src=x><b>" + "x" * 100
    facts["source"]["instances"][1].update(address=name, reason=name)
    facts["source"]["failover"].update(candidate=name, guards=[name])
    _, page = show(opened, facts)
    for part in ("#answers dd", ".server", ".guards", "#instance-rows th"):
        assert name in " ".join(texts(page, part))
    assert texts(page, "img, b") == []
    check_layout(page)


def test_status_page_shows_the_channel_with_problems_before_healthy_channels(opened: Opened, healthy: Facts) -> None:
    facts = site(healthy, 3, 2)
    facts["named_sources"] = {name: copy.deepcopy(facts["source"]) for name in "abcd"}
    facts["named_sources"]["d"]["failover"].update(guards=[], candidate=None, obstacle="no guard")
    _, page = show(opened, facts)
    page.see("AT RISK Channel d: Automatic failover is not ready.", "3 more channels")
    assert texts(page, "#answers dt")[0] == "Primary d"
    check_layout(page)


def test_the_page_supports_searching_and_sorting(opened: Opened, healthy: Facts) -> None:
    facts = estate(healthy, 30)
    slow, slower = lags(facts, 3, 100), lags(facts, 20, 900)
    facts["cluster_status"]["replicas"][25].update(lag_seconds=None, lag_bytes=None)
    leaves(facts, 9)
    _, page = show(opened, facts)
    page.see("2 lagging, 1 away, 1 with unknown lag")
    assert names(page)[:4] == [slower, slow, "db10.example.net", "db01.example.net"]
    for first in ("db01.example.net", "db30.example.net"):
        page.click("Replica", within="thead")
        assert names(page)[0] == first
    page.fill("#search", "LAG n2")
    assert names(page) == [slow]
    page.run("document.querySelector('.away button').click()")
    assert names(page) == ["db10.example.net"]


def test_page_refresh_preserves_focus_selection_and_scroll_position(opened: Opened, healthy: Facts) -> None:
    """Even if the selected row changes its place."""
    facts = estate(healthy, 30)
    node, page = show(opened, facts)
    page.run(f"""(window.link = document.querySelector('#members a')).focus();
        getSelection().selectAllChildren({ROWS}[28]); {SCROLLER}.scrollTop = 200""")
    name = lags(facts, 28, 250)
    node.tell(facts)
    wait_for(lambda: names(page)[0] == name, what="the row to come first")
    assert page.run("document.activeElement === link")
    assert page.run("String(getSelection())") == name
    assert 200 <= page.run(f"{SCROLLER}.scrollTop") <= 240, "one row more is above those in view"


def test_problem_list_escapes_html_and_offers_copyable_commands(opened: Opened, healthy: Facts) -> None:
    """Many replicas with one problem are one entry."""
    facts, markup = estate(healthy, 30), "<img src=x><b>"
    facts["cluster_status"]["replicas"][0]["host"] = markup
    for _ in range(28):
        leaves(facts, 0)
    source(status="stopped")(facts)
    warns(markup)(facts)
    _, page = show(opened, facts)
    page.see("28 replicas are away", f"n1: {markup}")
    assert page.run("document.querySelectorAll('.problem').length") == 3
    assert page.run("document.querySelectorAll('img, b').length") == 0

    page.run("window.copied = []; navigator.clipboard.writeText = (text) => copied.push(text)")
    page.run("document.querySelectorAll('.action button').forEach((b) => b.click())")
    start = "kingbus source start --admin https://10.0.0.1:9595"
    assert sorted(page.run("copied")) == ["START REPLICA", start]


@pytest.mark.parametrize(
    ("reply", "problem"),
    [("answer()", ""), ("fail(new Error('no quorum'))", "Earlier action (Make leader): no quorum")],
)
def test_late_reply_to_a_cancelled_dialog_does_not_close_the_next_dialog(
    opened: Opened, healthy: Facts, reply: str, problem: str
) -> None:
    """A dialog that closed would say that its own action has succeeded."""
    _, page = show(opened, estate(healthy, 1))
    page.hold("/leader/transfer")
    page.click("Make leader")
    page.click("Make leader", within="dialog")
    page.click("Cancel")
    assert "Change source" not in page.text()
    page.click("Relay actions")
    page.click("Change source")
    page.run(f"held.{reply}")
    assert page.run("document.querySelector('dialog').open")
    assert page.run("document.querySelector('#problem').textContent") == problem
