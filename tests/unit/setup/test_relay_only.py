"""A relay-only site asks little of its primary, logs nothing secret, and keeps its kind in the folder."""

from dataclasses import replace

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.relay.source.advice import VERDICT_WARNING, SettingCheckResult
from kingbus.setup.apply.plan import make_relay_plan
from kingbus.setup.apply.replication import list_snapshot_grants
from kingbus.setup.folder import templates
from kingbus.setup.folder.site import GUARDED, RELAY_ONLY, SITE_FILE, Account, Changes, Node, SetupError, Site
from kingbus.setup.prepare.survey import Server
from kingbus.setup.running import logged_accounts
from kingbus.setup.running.accounts import AccountState
from kingbus.setup.running.members import Member
from kingbus.setup.running.state import ClusterState, ServerState, SiteState
from kingbus.setup.running.steps import Action
from kingbus.setup.update.wishes import Wishes, call_off_failover, revise

DB = "db:3306"
GRANTS = "SELECT, PROCESS, CREATE USER, REPLICATION SLAVE"
SITE = Site(
    cluster="c",
    flavor="mysql",
    servers=(Address.parse(DB),),
    nodes=(),
    kind=RELAY_ONLY,
    **{name: Account(name, Secret("the-password")) for name in ("relay", "guard", "admin", "guard_admin")},
)
WITH_TOKENS = replace(SITE, login="aws-iam", aws_region="eu-west-1")
PULLING = ClusterState(source=DB, is_stopped=False)


def primary(version="8.0.33", grants=GRANTS, guards=(), links=(), gtid_mode="ON", **more):
    facts = DatabaseServerFacts(
        address=DB,
        dialect=ReplicationSqlDialect.from_version_string(version),
        uuid="u",
        server_id=1,
        executed=GtidSet(),
        grants=Grants(lines=[f"GRANT {grants} ON *.* TO admin"]),
        guards=frozenset(guards),
        links=tuple(links),
    )
    survey = Server(inspection=ServerInspection(server_state=facts), variables={"gtid_mode": gtid_mode})
    return ServerState(survey=survey, **more)


def plan(server, site=SITE, cluster=None):
    return make_relay_plan(site, SiteState(cluster=cluster or ClusterState(), servers=[server], later_gtids={}))


def test_a_new_site_gets_an_account_and_pulls_and_a_finished_one_nothing():
    actions = [step.action for step in plan(primary()).steps]
    assert actions == [Action.RELAY_ACCOUNT, Action.SNAPSHOT_ACCOUNT, Action.PULL]
    assert not plan(primary(relay_account=AccountState.FOREIGN), cluster=PULLING).steps


@pytest.mark.parametrize(("version", "lock"), [("8.0.33", "FLUSH_TABLES"), ("5.7.44", "RELOAD")])
def test_the_account_for_snapshots_reads_only_the_users_databases(version, lock):
    grants = list_snapshot_grants(primary(version, "ALL PRIVILEGES").facts, ["mysql", "my_ql"], has_wildcards=True)
    assert grants == {"*.*": ["REPLICATION CLIENT", lock], r"`my\_ql`.*": ["SELECT", "LOCK TABLES"]}


@pytest.mark.parametrize("gtid_mode", ["ON", "OFF", "ON_PERMISSIVE"])
def test_the_lack_of_gtids_is_named(gtid_mode):
    assert any("no GTIDs" in note for note in plan(primary(gtid_mode=gtid_mode)).notes) == (gtid_mode != "ON")


@pytest.mark.parametrize(("receives", "applies"), [("Yes", True), ("No", False)])
def test_a_writable_replica_is_named_while_it_replicates(receives, applies):
    server = primary(links=[ReplicaStatus(address="writer:3306", receives=receives, applies=applies)])
    assert any("replicates from writer:3306" in note for note in plan(server).notes) == applies


def test_the_note_about_statements_says_that_applications_must_reconnect():
    server, check = (
        primary(),
        SettingCheckResult(name="binlog_format", value="MIXED", verdict=VERDICT_WARNING, hint="set it"),
    )
    survey = replace(server.survey, inspection=replace(server.survey.inspection, checks=[check]))
    assert any("miss data" in note and "reconnect" in note for note in plan(replace(server, survey=survey)).notes)


@pytest.mark.parametrize(
    ("server", "site", "why"),
    [
        (primary(grants="SELECT, REPLICATION SLAVE"), SITE, "lacks CREATE USER"),
        (primary(guards=["read_only"]), SITE, "is read-only"),
        (primary("5.6.51"), SITE, "too old"),
        (primary(relay_account=AccountState.FOREIGN), SITE, "with another password"),
        (primary(password_policy={"validate_password.length": "99"}), SITE, "refuses the generated password"),
        (
            primary(password_policy={"simple_password_check_digits": "1", "strict_password_validation": "ON"}),
            SITE,
            "refuses a hash",
        ),
        (primary(readers_outside_amazon=["repl"]), WITH_TOKENS, "would stop at the statement"),
        (primary(grants="SELECT, CREATE USER, REPLICATION SLAVE"), WITH_TOKENS, "cannot see whether"),
    ],
)
def test_an_account_that_cannot_be_made_safely_is_refused(server, site, why):
    with pytest.raises(SetupError, match=why):
        plan(server, site)


def test_an_operators_account_for_tokens_is_taken_as_it_is():
    server = primary(readers_outside_amazon=["repl"], relay_account=AccountState.READY)
    assert [step.action for step in plan(server, WITH_TOKENS).steps] == [Action.PULL]


def test_mariadb_is_sent_only_a_hash():
    sql = logged_accounts.build_creation(SITE.relay, ["%"], primary("10.11.6-MariaDB").facts)
    assert sql[0].startswith("CREATE USER IF NOT EXISTS") and "the-password" not in " ".join(sql)


def test_the_folder_keeps_the_kind_of_site(tmp_path):
    site = replace(WITH_TOKENS, nodes=(Node(name="n1", host="n1"),))
    (tmp_path / SITE_FILE).write_text(site.to_json())
    assert Site.load(tmp_path) == site


def test_the_proxys_file_gets_new_nodes_and_keeps_edits():
    def site(*hosts):
        return replace(SITE, nodes=tuple(Node(name=host, host=host) for host in hosts))

    edited = templates.relay_proxy_config(site("a", "b", "c")).replace("127.0.0.1:3390", "10.0.0.9:4000")
    text = templates.relay_proxy_config(site("a", "d"), edited)
    named = [line.split()[2] for line in text.splitlines() if line.startswith("  server ")]
    assert (named, templates.find_relay_bind(text)) == (["a:3390", "d:3390"] * 2, "10.0.0.9:4000")


def test_update_follows_the_source_and_adds_servers_only_for_failover():
    moved, added = replace(PULLING, source="green:3306"), Wishes(add=[Address.parse("db2:3306")])
    assert revise(SITE, moved, Wishes()).servers == (Address.parse("green:3306"),)
    with pytest.raises(SetupError, match="only a relay"):
        revise(SITE, PULLING, added)
    assert revise(SITE, PULLING, replace(added, wants_failover=True)).kind == GUARDED


def test_calling_off_failover_drops_its_servers_and_their_nodes_but_no_other_change():
    own = Node(name="own", host=Address.parse(DB).host)
    running = replace(PULLING, members={"own": Member(name="own", host=own.host)})
    wishes = Wishes(add=[Address.parse("db2:3306")], add_nodes=["n9"], wants_failover=True)
    going_on = revise(replace(SITE, nodes=(own,)), running, wishes)
    assert going_on.changes == Changes(new_servers=("db2:3306",), new_nodes=("db2", "n9"))
    back = revise(call_off_failover(going_on, running, began_as_relay=True), running, Wishes())
    assert (back.kind, back.servers, back.changes) == (RELAY_ONLY, SITE.servers, Changes(new_nodes=("n9",)))
    assert call_off_failover(back, running, began_as_relay=True) == back
    with pytest.raises(SetupError, match="too late"):
        call_off_failover(going_on, replace(running, is_armed=True), began_as_relay=True)
    with pytest.raises(SetupError, match="no change to call off"):
        call_off_failover(going_on, running, began_as_relay=False)


@pytest.mark.parametrize("site", [SITE, WITH_TOKENS])
def test_a_first_start_that_was_undone_after_a_pull_gets_its_account_again(site):
    undone = ClusterState(source=DB, relay_user="relay")
    accounts = [Action.RELAY_ACCOUNT] if site.login else [Action.RELAY_ACCOUNT, Action.SNAPSHOT_ACCOUNT]
    assert [step.action for step in plan(primary(), site, undone).steps] == [*accounts, Action.PULL]
    assert [step.action for step in plan(primary(), site, replace(undone, relay_user="own")).steps] == [Action.PULL]


def test_no_account_is_made_with_a_password_that_the_folder_has_lost():
    site = replace(SITE, relay=Account("relay", Secret("")))
    assert not plan(primary(), site, replace(PULLING, relay_user="relay")).steps


@pytest.mark.parametrize("version", ["10.3.39-MariaDB", "10.5.8-MariaDB", "5.7.44", "8.0.33"])
def test_the_relay_gets_no_super_from_an_administrator_who_has_it(version):
    facts = primary(version, "ALL PRIVILEGES").facts
    assert logged_accounts.list_privileges(facts) == ["REPLICATION SLAVE", "REPLICATION CLIENT"]


def test_a_copy_of_the_folder_from_before_the_guards_does_not_leave_them_out():
    armed = replace(PULLING, is_armed=True, approved=[DB, "db2:3306"])
    with pytest.raises(SetupError, match="has automatic failover now"):
        revise(SITE, armed, Wishes(new_secrets=True))
    assert [*map(str, revise(SITE, armed, Wishes(wants_failover=True)).servers)] == armed.approved


def test_update_follows_a_change_between_a_password_and_tokens():
    with_password = replace(PULLING, relay_user="relay")
    with_tokens = replace(with_password, login="aws-iam", aws_region="eu-west-1")
    assert revise(SITE, with_tokens, Wishes()) == WITH_TOKENS
    assert revise(WITH_TOKENS, with_password, Wishes()) == SITE
    assert revise(SITE, replace(with_tokens, relay_user="own"), Wishes()) == SITE
