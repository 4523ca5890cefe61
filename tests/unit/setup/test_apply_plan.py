"""`setup apply` plans only what remains, and refuses a site that could not reach its goal."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.failover.readiness.shortfalls import CheckedFeature
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import ALL_PRIVILEGES_GRANTS
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.mysql.servers.semi_sync import LOSSLESS_SEMI_SYNC_SETTINGS, SemiSyncState
from kingbus.relay.source.advice import SettingCheckResult
from kingbus.relay.state.instances import ROLE_FORMER_SOURCE, DatabaseInstance
from kingbus.setup.apply.plan import Plan, Trial, make_plan
from kingbus.setup.folder.site import Account, Changes, SetupError, Site
from kingbus.setup.prepare.survey import Server
from kingbus.setup.running import accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.state import ClusterState, ServerState, SiteState
from kingbus.setup.running.steps import Action

DB1, DB2, DB3 = ADDRESSES = ("db1:3306", "db2:3306", "db3:3306")
UUIDS = {address: f"{address[2] * 8}-0000-0000-0000-000000000000" for address in ADDRESSES}
RELAY = "node1:3390"
SITE = Site(
    cluster="c",
    flavor="mysql",
    servers=tuple(map(Address.parse, ADDRESSES)),
    nodes=(),
    **{name: Account(name, Secret("pw")) for name in ("relay", "guard", "admin", "guard_admin")},
)
SAFE = SemiSyncState(word="source", settings={**LOSSLESS_SEMI_SYNC_SETTINGS, "enabled": "ON"})
NEW = ClusterState()
ARMED = ClusterState(
    source=DB1,
    is_stopped=False,
    acknowledges=True,
    commits_are_safe=True,
    is_armed=True,
    names=frozenset({RELAY}),
    records={
        address: DatabaseInstance(address=address, identity=uuid, may_promote=True) for address, uuid in UUIDS.items()
    },
)


def link(address: str, **more: Any) -> tuple[ReplicaStatus]:
    running = {"receives": "Yes", "applies": True, "is_by_gtid": True}
    return (ReplicaStatus(address=address, **(running | more)),)


def server(address: str, gtids: str = f"{UUIDS[DB1]}:1-9", **more: Any) -> ServerState:
    facts = DatabaseServerFacts(
        address=address,
        dialect=ReplicationSqlDialect.from_version_string("8.4.0"),
        uuid=UUIDS[address],
        server_id=int(address[2]),
        executed=GtidSet.parse(gtids),
        grants=ALL_PRIVILEGES_GRANTS,
        **more,
    )
    lax = SettingCheckResult(name="sync_binlog", value="0", wanted={"sync_binlog": "1"})
    inspection = ServerInspection(server_state=facts, checks=[lax] if facts.lax_flushing else [])
    return ServerState(survey=Server(inspection=inspection, gtids=facts.executed))


def finished(address: str, **more: Any) -> ServerState:
    ready = AccountState.READY
    return replace(server(address, **more), relay_account=ready, guard_account=ready)


def attached(address: str, **more: Any) -> ServerState:
    sealed = frozenset({"read_only", "super_read_only"})
    return finished(address, **({"links": link(RELAY), "guards": sealed} | more))


def plan(*servers: ServerState, cluster: ClusterState = NEW, goal: str = "failover", site: Site = SITE) -> Plan:
    later = {each.address: each.survey.gtids for each in servers}
    silent = {address: f"{address}: refused" for address in ADDRESSES if address not in later}
    state = SiteState(cluster=cluster, servers=servers, later_gtids=later, silent=silent)
    return make_plan(site, state, CheckedFeature(goal))


PRIMARY, SECOND, THIRD = server(DB1), server(DB2, links=link(DB1)), server(DB3, links=link(DB1))


@pytest.mark.parametrize(("goal", "count"), [("relay", 6), ("semi-sync", 7), ("failover", 11)])
def test_a_new_site_gets_the_steps_up_to_its_goal(goal: str, count: int) -> None:
    found = plan(SECOND, PRIMARY, THIRD, goal=goal)
    every = [Action.RELAY_ACCOUNT] * 3 + [Action.PULL, Action.MOVE, Action.MOVE, Action.SEMI_SYNC]
    every += [Action.GUARD_ACCOUNT] * 3 + [Action.ARM]
    assert [step.action for step in found.steps] == every[:count]
    assert (found.primary, found.behind) == (DB1, [])


def test_the_relay_acknowledges_before_semi_sync_replicas_leave() -> None:
    found = plan(server(DB1, semi_sync=SAFE), SECOND, server(DB3, links=link(DB1), semi_sync=SAFE))
    actions = [step.action for step in found.steps]
    assert actions.index(Action.ACKNOWLEDGE) < actions.index(Action.MOVE)


def test_a_delayed_replica_is_no_candidate_and_the_relay_starts_where_it_is() -> None:
    gtids = f"{UUIDS[DB1]}:1-4"
    found = plan(PRIMARY, SECOND, server(DB3, gtids, links=link(DB1, delay=3600)))
    assert (found.candidates, found.behind) == ({DB2}, [GtidSet.parse(gtids)])


@pytest.mark.parametrize("left", [{"links": link(RELAY, receives="No")}, {"guards": frozenset({"read_only"})}])
def test_a_replica_that_a_killed_run_has_left_is_finished(left: dict[str, Any]) -> None:
    found = plan(finished(DB1, semi_sync=SAFE), attached(DB2), attached(DB3, **left), cluster=ARMED)
    assert [(step.action, step.address) for step in found.steps] == [(Action.MOVE, DB3)]


@pytest.mark.parametrize("former", [[], [finished(DB1)]], ids=["dead", "writable"])
def test_after_a_failover_the_former_source_is_left_alone(former: list[ServerState]) -> None:
    records = {**ARMED.records, DB1: replace(ARMED.records[DB1], role=ROLE_FORMER_SOURCE)}
    cluster = replace(ARMED, source=DB2, records=records, faults=["node1 is down"])
    found = plan(*former, finished(DB2, semi_sync=SAFE), attached(DB3), cluster=cluster)
    assert (found.primary, found.steps, len(found.notes)) == (DB2, [], 2)
    by_hand = replace(cluster, is_armed=False, faults=[])
    found = plan(*former, finished(DB2, semi_sync=SAFE), attached(DB3), cluster=by_hand)
    assert [step.action for step in found.steps] == [Action.ARM]


def test_a_password_that_was_changed_since_is_kept() -> None:
    changed = replace(attached(DB3), guard_account=AccountState.FOREIGN)
    assert not plan(finished(DB1, semi_sync=SAFE), attached(DB2), changed, cluster=ARMED).steps


@pytest.mark.parametrize(
    ("third", "message"),
    [
        ([], "db3:3306: refused"),
        ([server(DB3)], "two primaries"),
        ([server(DB3, f"{UUIDS[DB3]}:1", links=link(DB1))], "errant transactions"),
        ([server(DB3, links=link(DB1), lax_flushing=("sync_binlog=0",))], "sync_binlog is 0"),
        ([replace(THIRD, survey=replace(THIRD.survey, may_grant=False))], "lacks GRANT OPTION"),
        ([replace(THIRD, guard_account=AccountState.FOREIGN)], "with another password"),
    ],
)
def test_one_unfit_server_refuses_the_whole_plan(third: list[ServerState], message: str) -> None:
    with pytest.raises(SetupError, match=message):
        plan(PRIMARY, SECOND, *third)


@pytest.mark.parametrize(
    ("version", "ending"),
    [
        ("5.7.44", "WITH mysql_native_password BY 'pw' PASSWORD EXPIRE NEVER"),
        ("9.1.0", "WITH caching_sha2_password BY 'pw' PASSWORD EXPIRE NEVER"),
        ("10.3.39-MariaDB", "IDENTIFIED BY 'pw'"),
        ("11.4.2-MariaDB", "IDENTIFIED BY 'pw' PASSWORD EXPIRE NEVER"),
    ],
)
def test_an_account_suits_the_version_of_its_server(version: str, ending: str) -> None:
    dialect = ReplicationSqlDialect.from_version_string(version)
    assert accounts.build_statements(SITE.relay, ["%"], ["PROCESS"], dialect)[-2].endswith(ending)


def test_the_only_semi_sync_replica_is_not_paused_before_the_relay_acknowledges() -> None:
    second, third = (replace(each, acknowledges=True) for each in (SECOND, THIRD))
    found = plan(server(DB1, semi_sync=replace(SAFE, clients=1)), second, THIRD)
    assert (found.trials[Trial.PULLING], found.trials[Trial.AT_ONCE]) == ([DB2], [DB3])
    found = plan(server(DB1, semi_sync=replace(SAFE, clients=2)), second, third)
    assert found.trials[Trial.CONFIRMED] == [DB2, DB3]


TWO_ACKS = replace(SAFE, settings={**SAFE.settings, "wait_for_replica_count": "2"})


@pytest.mark.parametrize(
    ("primary", "goal", "message"),
    [
        (server(DB1, semi_sync=TWO_ACKS), "relay", "the relay counts as one"),
        (server(DB1, semi_sync=replace(SAFE, clients=1)), "semi-sync", "outside this site"),
        (server(DB1, purged=GtidSet.parse(f"{UUIDS[DB1]}:1-10")), "relay", "has purged"),
        (replace(PRIMARY, password_policy={"validate_password.length": "40"}), "relay", "policy"),
    ],
)
def test_an_unfit_primary_refuses_the_plan(primary: ServerState, goal: str, message: str) -> None:
    with pytest.raises(SetupError, match=message):
        plan(primary, SECOND, THIRD, goal=goal)


def test_a_replica_that_got_a_delay_cannot_stand_in_for_a_retired_candidate() -> None:
    site = replace(SITE, servers=SITE.servers[:2], changes=Changes(retired_servers=(DB3,)))
    primary = finished(DB1, semi_sync=SAFE)
    assert plan(primary, attached(DB2), attached(DB3), cluster=ARMED, site=site).addresses(Action.RETIRE_SERVER) == [
        DB3
    ]
    with pytest.raises(SetupError, match="last candidate"):
        plan(primary, attached(DB2, links=link(RELAY, delay=20)), attached(DB3), cluster=ARMED, site=site)


def test_a_finished_site_is_only_awaited_and_a_new_one_is_spread_too() -> None:
    done = plan(finished(DB1, semi_sync=SAFE), attached(DB2), attached(DB3), cluster=ARMED)
    assert (done.steps, done.unlisted) == ([], {Action.AWAIT_PULL, Action.AWAIT_CANDIDATES})
    assert plan(PRIMARY, SECOND, THIRD, goal="relay").unlisted == {Action.AWAIT_PULL, Action.SPREAD}


def test_an_account_that_exists_is_only_granted_more() -> None:
    found = plan(replace(PRIMARY, relay_account=AccountState.INCOMPLETE), SECOND, THIRD)
    assert [step.text for step in found.steps[:2]] == [
        f"grant the account relay at {DB1} further privileges",
        f"create the account relay at {DB2}",
    ]


def test_the_plan_names_the_relay_user_of_a_retired_server_dead_or_alive() -> None:
    site = replace(SITE, servers=SITE.servers[:2], changes=Changes(retired_servers=(DB3,)))
    users = {"replica_2": 2, "replica_3": 3, "replica_9": 9}
    cluster = replace(ARMED, generated_users=users, server_ids={DB3: 3})
    staying = finished(DB1, semi_sync=SAFE), attached(DB2)
    assert plan(*staying, cluster=cluster, site=site).addresses(Action.DROP_USER) == ["replica_3"]
    (step,) = plan(*staying, attached(DB3), cluster=cluster, site=site).steps
    assert (step.action, "user replica_3," in step.text) == (Action.RETIRE_SERVER, True)
    unknown = plan(*staying, cluster=replace(cluster, server_ids={}), site=site)
    assert unknown.addresses(Action.DROP_USER) == []
    assert [each.split()[-1] for each in unknown.reminders] == ["replica_3", "replica_9"]
