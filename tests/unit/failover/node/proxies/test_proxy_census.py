"""From the proxies' questions to the findings and the order of the candidates."""

from collections.abc import Sequence
from typing import Any

import pytest

from kingbus.admin.health.checks.finding import Finding
from kingbus.admin.status.cluster_status import MemberAnswer
from kingbus.base.membership.cluster import Cluster
from kingbus.failover.guard.reasons import explain_candidate_choice
from kingbus.failover.node.proxies.census import ProxyCensus, describe_proxies
from kingbus.failover.node.proxies.table import EXPIRY_SECONDS, NODE_CHECK, PROXIES_MAX, REPORT_BYTES_MAX, ProxyTable
from kingbus.failover.problems import check_proxy_files
from kingbus.relay.source.choice.ranking import PromotionAssessment, rank_for_failover
from kingbus.relay.state.instances import ROLE_SOURCE, DatabaseInstance

DB1, DB2, DB3 = SERVERS = ("db1:3306", "db2:3306", "DB3:3306")
NODES = ("n1", "n2", "n3")
INSTANCES = (
    DatabaseInstance(address=DB1, role=ROLE_SOURCE),
    DatabaseInstance(address=DB2, may_promote=True),
    DatabaseInstance(address=DB3, may_promote=True),
    DatabaseInstance(address="delayed:3306", may_promote=False),
)


class Site:
    def __init__(self) -> None:
        self.now = 0.0
        self.moved_at: dict[str, float] = {}
        self.tables = {name: ProxyTable(lambda: self.now, list_moves=self.moves) for name in NODES}
        self.now = 100.0

    def moves(self) -> dict[str, float]:
        return {server: self.now - time for server, time in self.moved_at.items()}

    def waits(self, servers: Sequence[str] = SERVERS, at: Sequence[str] = NODES, **given: Any) -> None:
        given = {"address": "10.0.0.1", "name": "app", "channel": "", "nodes": [f"{e}.lan:2728" for e in at]} | given
        for _ in range(2):
            self.now += 10
            for name in at:
                self.tables[name].note(servers=servers, **given)

    def polls(self, *servers: str, at: Sequence[str] = NODES, rounds: int = 20, address: str = "10.0.0.1") -> None:
        for _ in range(rounds):
            self.now += 0.5
            for name in at:
                for server in servers:
                    self.tables[name].note_check(address=address, channel="", server=server)

    def problems(self, *, older: str = "") -> list[str]:
        return [each.problem for each in self.findings(older=older)]

    def findings(self, *, older: str = "") -> list[Finding]:
        reports = {}
        for name, table in self.tables.items():
            answer = MemberAnswer(started=0, version="", applied=0, warnings=[], replicas=[], proxies=table.report())
            sent = answer.model_dump_json(exclude={"proxies"} if name == older else None)
            assert len(sent) < REPORT_BYTES_MAX
            reports[name] = MemberAnswer.model_validate_json(sent).proxies
        cluster = Cluster.initial([(name, [f"http://{name}:9590"]) for name in NODES])
        rows = [each.model_dump() for each in describe_proxies(reports, cluster, {"": INSTANCES})]
        report: Any = {"cluster_status": {"proxies": rows}}
        return list(check_proxy_files(report))


@pytest.fixture
def site() -> Site:
    return Site()


def test_an_outdated_file_is_named_until_the_reload(site: Site) -> None:
    site.waits([DB1, DB2])
    assert site.problems() == [f"the proxy at 10.0.0.1 (app) lacks {DB3}, which a failover may make the primary"]
    site.waits()
    assert site.problems() == []


def test_a_second_proxy_of_a_machine_does_not_hide_the_first(site: Site) -> None:
    for servers in ([DB2, DB3], SERVERS) * 2:
        site.waits(servers)
    assert f"lacks the primary {DB1}" in site.problems()[0]
    site.now += EXPIRY_SECONDS
    assert site.problems() == []


def test_a_released_file_is_judged_once_it_has_asked_about_everything(site: Site) -> None:
    site.polls(NODE_CHECK, DB1, rounds=3)
    assert site.problems() == []
    site.polls(NODE_CHECK, DB1, "db2")
    site.polls(DB3, rounds=1)
    assert f"10.0.0.1 lacks {DB3}," in site.problems()[0]
    site.waits()
    assert site.problems() == []


@pytest.mark.parametrize("rounds", [1, 100])
def test_a_script_that_asks_about_one_server_is_no_proxy(site: Site, rounds: int) -> None:
    site.polls(DB1, rounds=rounds)
    assert site.problems() == []


@pytest.mark.parametrize("is_released", [False, True])
def test_a_node_is_missing_only_if_it_would_have_heard_the_proxy(site: Site, is_released: bool) -> None:
    if is_released:
        site.polls(NODE_CHECK, *SERVERS, at=NODES[:1])
    else:
        site.waits(at=NODES[:1])
    assert "lacks or cannot reach the nodes n2, n3" in site.problems()[0]
    assert site.problems(older="n3") == []
    site.tables["n3"] = ProxyTable(lambda: site.now)
    assert site.problems() == []


def test_replaced_nodes_matter_once_the_proxy_could_miss_a_failover(site: Site) -> None:
    in_file = [f"{each}:2728" for each in NODES]
    for _ in range(3):
        site.waits(at=NODES[:2], nodes=in_file, follows=True)
        site.waits(nodes=in_file, follows=True, address="10.0.0.2")
    assert site.problems() == []
    site.tables["n2"] = ProxyTable(lambda: site.now)
    for _ in range(3):
        site.waits(nodes=in_file, follows=True, address="10.0.0.2")
        site.waits(at=NODES[:1], nodes=in_file, follows=True)
    assert site.problems() == [
        "the proxy at 10.0.0.1 (app) lacks or cannot reach the nodes n2, n3, so it may miss the next failover"
    ]


def test_a_waiting_proxy_may_reach_each_node_from_another_address(site: Site) -> None:
    for _ in range(3):
        for number, node in enumerate(NODES):
            site.waits(at=[node], nodes=[f"{each}:2728" for each in NODES], address=f"10.0.{number}.1")
    assert site.problems() == []


def test_a_proxy_that_follows_the_servers_needs_none_in_its_file(site: Site) -> None:
    site.waits([DB2], follows=True)
    site.moved_at[DB2] = site.now
    assert site.problems() == []
    assert [ProxyCensus(site.tables["n1"]).count_lacking("", each) for each in SERVERS] == [0, 0, 0]


def test_a_released_file_is_named_from_a_servers_move_until_the_reload(site: Site) -> None:
    site.moved_at[DB1] = site.now
    site.waits()
    site.moved_at[DB2] = site.now
    assert site.problems() == [f"the proxy at 10.0.0.1 (app) may still dial the former address of {DB2}"]
    assert site.findings()[0].action.startswith("at each such proxy, check that /etc/hosts or DNS gives the new")
    assert [ProxyCensus(site.tables["n1"]).count_lacking("", each) for each in SERVERS] == [0, 1, 0]
    site.waits(at=NODES[:1], nodes=[f"{each}.lan:2728" for each in NODES], is_starting=True)
    assert site.problems() == []


def test_a_proxy_may_reach_one_node_from_another_address(site: Site) -> None:
    site.polls(NODE_CHECK, *SERVERS, at=NODES[:2])
    site.polls(NODE_CHECK, *SERVERS, at=NODES[2:], address="127.0.0.1")
    assert site.problems() == []


def test_odd_text_is_replaced_and_an_unknown_channel_is_ignored(site: Site) -> None:
    site.waits([DB1], name="<b>\x1b[2J\n`x`\ud800")
    site.waits([DB2], channel="other")
    (problem,) = site.problems()
    assert "(_b__[2J__x__)" in problem


def test_a_machine_with_countless_proxies_hides_no_other(site: Site) -> None:
    site.waits([DB1])
    table = site.tables["n1"]
    for number in range(3 * PROXIES_MAX):
        table.note(address="10.0.0.2", name=str(number), channel="", servers=SERVERS, nodes=[])
        table.note_check(address="10.0.0.3", channel="", server=f"db{number}")
    report = table.report()
    assert len(report.sightings) <= PROXIES_MAX
    assert (report.sightings[0].proxy.address, report.is_whole) == ("10.0.0.1", False)
    assert len(site.problems()) == 1


def test_a_node_counts_its_own_proxies_and_those_of_the_last_status(site: Site) -> None:
    census = ProxyCensus(site.tables["n1"])
    site.waits([DB1, DB2])
    site.waits([DB1], at=["n2"], address="10.0.0.2")
    assert [census.count_lacking("", each) for each in SERVERS] == [0, 0, 1]
    census.remember([each.report() for each in site.tables.values()])
    assert [census.count_lacking("", each) for each in SERVERS] == [0, 1, 2]
    assert census.count_lacking("other", DB3) == 0
    site.now += EXPIRY_SECONDS
    assert census.count_lacking("", DB3) == 0


@pytest.mark.parametrize(
    ("verdict", "lag", "best"),
    [("ready", 0, DB2), ("behind", 5, DB2), ("behind", 3600, DB3), ("behind", None, DB3), ("unfit", 0, DB3)],
)
def test_a_listed_candidate_is_preferred_unless_the_failover_would_wait(verdict: Any, lag: int | None, best: str):
    found = [
        PromotionAssessment(address=DB3, verdict="ready", priority=90, unknown_to_proxies=1),
        PromotionAssessment(address=DB2, verdict=verdict, seconds_behind=lag),
    ]
    assert rank_for_failover(found)[0].address == best
    assert ("fewer proxies list it" in explain_candidate_choice(best, found, {})[1]) == (best == DB2)
