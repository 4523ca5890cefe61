"""The candidates for the next source, as the admin API tells them."""

import pytest

from kingbus.binlog.gtid import GtidSet
from kingbus.source.candidates import Compared
from tests.unit.admin.fakes import Pair
from tests.unit.admin.test_app import Browser
from tests.unit.admin.test_failover import CANDIDATES, FIRST, SECOND, THIRD, A, started
from tests.unit.cli.test_glance import attached

ROUTE = "/binlog/syncer/candidates"
REPLICA, READER = "host-of-r1:3306", "host-of-reader:3306"


@pytest.fixture
def pair() -> Pair:
    return Pair()


def server(address: str, **more: object) -> Compared:
    return Compared(address=address, verdict="ready", version="9.7.4", **more)  # type: ignore[arg-type]


@pytest.mark.parametrize("asked", ["n1", "n2"])
async def test_stored_candidates_and_replicas_of_all_members(pair: Pair, asked: str) -> None:
    """One that cannot be asked is listed too."""
    await started(pair)
    pair.n1.listener.attached = [attached("r1")]
    pair.n2.listener.attached = [attached("reader")]
    comparison = pair.n1.receiver.comparison
    late = Compared(address=THIRD, verdict="unreachable", reason="connection refused")
    comparison.known = [
        server(FIRST),
        server(SECOND, missing=GtidSet.parse(f"{A}:5-7"), seconds_behind=60),
        server(REPLICA, is_replica=True),
        late,
        Compared(address=READER, verdict="unreachable"),
    ]
    browser = Browser(getattr(pair, asked))
    found = await browser.data("GET", ROUTE)
    assert comparison.asked == [[FIRST, SECOND, THIRD, REPLICA, READER]]
    assert [each["mysql_addr"] for each in found] == [FIRST, SECOND, REPLICA, THIRD, READER]
    assert [each["is_next"] for each in found] == [False, True, False, False, False]
    assert [each["is_stored"] for each in found] == [True, True, False, True, False]
    assert (found[1]["missing_gtid_set"], found[1]["missing_transactions"]) == (f"{A}:5-7", 3)
    assert (found[1]["seconds_behind"], found[3]["version"]) == (60, None)

    assert len(await browser.data("GET", f"{ROUTE}?to={THIRD}")) == 1
    assert comparison.asked[-1] == [THIRD]


async def test_nothing_to_compare_is_said(pair: Pair) -> None:
    """No source, or no GTIDs; and an address that is none."""
    browser = Browser(pair.n1)
    assert (await browser.refused("GET", ROUTE))[0] == 409
    await browser.data("PUT", "/binlog/syncer/start", {**CANDIDATES, "mode": "position"})
    status, message = await browser.refused("GET", ROUTE)
    assert (status, "without GTIDs" in message) == (409, True)
    assert (await browser.refused("GET", f"{ROUTE}?to=nowhere"))[0] == 400
