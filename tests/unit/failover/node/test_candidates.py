"""The candidates for the next source, as the admin API tells them."""

import pytest

from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.source.choice.candidates import add_channel_option_to_hint, assess_unverified_address
from kingbus.relay.source.choice.ranking import PromotionAssessment
from tests.support.admin.api_client import Browser
from tests.support.admin.failover import CANDIDATES, FIRST, SECOND, THIRD, A, started
from tests.support.admin.fakes import Pair
from tests.support.health.replicas import attached

ROUTE = "/binlog/syncer/candidates"
REPLICA, READER = "host-of-r1:3306", "host-of-reader:3306"


@pytest.fixture
def pair() -> Pair:
    return Pair()


def server(address: str, **more: object) -> PromotionAssessment:
    return PromotionAssessment(address=address, verdict="ready", version="9.7.4", **more)  # type: ignore[arg-type]


@pytest.mark.parametrize("asked", ["n1", "n2"])
async def test_failover_candidates_include_configured_addresses_and_attached_replicas(pair: Pair, asked: str) -> None:
    """One that cannot be asked is listed too. Nobody logs in where only a replica says."""
    await started(pair)
    pair.n1.listener.attached = [attached("r1")]
    pair.n2.listener.attached = [attached("reader")]
    comparison = pair.n1.receiver.comparison
    late = PromotionAssessment(address=THIRD, verdict="unreachable", reason="connection refused")
    comparison.known = [
        server(FIRST),
        server(SECOND, missing=3, missing_set=GtidSet.parse(f"{A}:5-7"), seconds_behind=60),
        late,
    ]
    browser = Browser(getattr(pair, asked))
    found = await browser.data("GET", ROUTE)
    assert comparison.asked == [[FIRST, SECOND, THIRD]]
    assert [each["mysql_addr"] for each in found] == [FIRST, SECOND, REPLICA, READER, THIRD]
    assert found[2]["verdict"] == "unchecked"
    assert found[2]["hint"].endswith(f"kingbus source candidates --to {REPLICA} --send-password")
    assert [each["is_next"] for each in found] == [False, True, False, False, False]
    assert [each["is_stored"] for each in found] == [True, True, False, False, True]
    assert (found[1]["missing_gtid_set"], found[1]["missing_transactions"]) == (f"{A}:5-7", 3)
    assert (found[1]["seconds_behind"], found[4]["version"]) == (60, None)

    assert len(await browser.data("GET", f"{ROUTE}?to={THIRD}")) == 1
    assert comparison.asked[-1] == [THIRD]


def test_hint_for_an_unchecked_failover_candidate_shell_quotes_its_address() -> None:
    hint = add_channel_option_to_hint(assess_unverified_address("[::1]:3306"), "orders").hint
    assert hint.endswith("candidates --to '[::1]:3306' --send-password --channel orders")
    assert "kingbus" not in add_channel_option_to_hint(assess_unverified_address("a..b:3306"), "").hint


async def test_listing_failover_candidates_requires_a_gtid_source(pair: Pair) -> None:
    """No source, or no GTIDs; and an address that is none."""
    browser = Browser(pair.n1)
    assert (await browser.refused("GET", ROUTE))[0] == 409
    await browser.data("PUT", "/binlog/syncer/start", {**CANDIDATES, "mode": "position"})
    status, message = await browser.refused("GET", ROUTE)
    assert (status, "needs GTIDs" in message) == (409, True)
    assert (await browser.refused("GET", f"{ROUTE}?to=no:where"))[0] == 400
