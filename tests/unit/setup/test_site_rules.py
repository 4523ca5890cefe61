"""What `setup prepare` concludes from the servers that it has read."""

from dataclasses import replace

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.failover.readiness.inspection import ServerInspection
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.privileges import Grants
from kingbus.mysql.servers.replica_status import ReplicaStatus
from kingbus.relay.source.advice import SettingCheckResult
from kingbus.setup.folder import site
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare import server_steps, settings, topology
from kingbus.setup.prepare.start import choose_reserve
from kingbus.setup.prepare.survey import Server

GB, DAY, VERSION = 1 << 30, 86400, "10.11.19-MariaDB"
ALL = Grants(lines=("GRANT ALL PRIVILEGES ON *.* TO `dba`@`%` WITH GRANT OPTION",))


def link(number, **changes):
    """A channel that knows its source by another address than the operator does."""
    made = ReplicaStatus(address=f"ip{number}:3306", source_id=number, receives="Yes", applies=True)
    return replace(made, **changes)


def stopped(number):
    return link(number, receives="No", applies=False)


def server(number, *links, gtids="0-1-9", **changes):
    facts = DatabaseServerFacts(
        address=f"db{number}:3306",
        dialect=ReplicationSqlDialect.from_version_string(VERSION),
        version=VERSION,
        uuid=derive_server_identity("", number),
        server_id=number,
        executed=GtidSet(),
        links=links,
        grants=ALL,
    )
    found = ServerInspection(server_state=replace(facts, **changes))
    return Server(inspection=found, gtids=GtidSet.parse(gtids))


def test_primary_is_found_despite_a_chain_and_a_leftover_channel():
    listed = [server(3, link(2)), server(2, link(1)), server(1, stopped(2))]
    assert topology.find_primary(listed).address == "db1:3306"


@pytest.mark.parametrize(
    ("listed", "why"),
    [
        ([server(1), server(2), server(3, link(1))], "two primaries: db1:3306 and db2:3306"),
        ([server(1, link(2)), server(2, link(1))], "replicate from each other"),
        ([server(2, stopped(1)), server(1)], "db2:3306 does not replicate"),
        ([server(2, link(1)), server(3, link(1))], "ip1:3306, which is not listed"),
        ([server(1, guards=frozenset({"read_only"})), server(2, link(1))], "no primary"),
        ([server(1), server(1, address="alias:3306")], "same server_id"),
        ([server(1, is_in_group=True)], "belongs to a group"),
    ],
)
def test_site_without_exactly_one_primary_is_refused(listed, why):
    with pytest.raises(SetupError, match=why):
        topology.find_primary(listed)


def test_errant_transaction_counts_after_the_primary_has_passed_its_number():
    primary, replica = server(1, gtids="0-1-20"), server(2, link(1), gtids="0-2-5,0-1-18")
    with pytest.raises(SetupError, match="errant"):
        topology.check_replica(replica, primary, [primary, replica])
    topology.check_replica(replica, server(1, gtids="0-2-5,0-1-20"), [primary, replica])


def test_unlisted_replica_is_noticed_at_a_server_that_cannot_list_them():
    primary = replace(server(1), replicas=None, dump_hosts=["ip2", "ip3"])
    (note,) = topology.describe_unlisted([primary, server(2, link(1))])
    assert "ip3" in note
    assert not list(topology.describe_unlisted([primary, server(2, link(1)), server(3, link(1))]))


def test_delayed_replica_is_accepted_only_beside_a_candidate():
    delayed = server(2, link(1, delay=3600))
    with pytest.raises(SetupError, match="no replica could be promoted"):
        settings.assess(server(1), [delayed])
    (note,) = settings.list_notes(settings.assess(server(1), [delayed, server(3, link(1))]))
    assert note.startswith("db2:3306 could not be promoted")


def test_read_only_waits_for_the_guards():
    for needs in settings.assess(server(1), [server(2, link(1), unlogged="log_slave_updates")]):
        assert "read_only" not in needs.before_cnf()
        assert "\nread_only = ON\n" in needs.after_cnf()


@pytest.mark.parametrize("trusts", ["ON", "OFF"])
def test_replica_with_a_new_binary_log_accepts_the_primarys_functions(trusts):
    primary = replace(server(1), variables={"log_bin_trust_function_creators": trusts})
    replica = server(2, link(1))
    off = SettingCheckResult(name="log_bin", value="OFF", wanted={"log_bin": "binlog"})
    replica = replace(replica, inspection=replace(replica.inspection, checks=[off]))
    lines = settings.assess(primary, [replica])[0].before_cnf()
    assert ("log_bin_trust_function_creators = ON" in lines) == (trusts == "ON")


def place(servers, hosts=()):
    addresses = [Address.parse_user_input(each, port=3306) for each in servers.split()]
    return [node.host for node in site.place_nodes(addresses, addresses[0], hosts)]


def test_nodes_go_on_three_machines_and_avoid_the_primary_if_they_can():
    assert place("a b b:3307 c") == ["a", "b", "c"]
    assert place("a b c d e") == ["b", "c", "d"]
    assert place("a b", ["a", "b", "x"]) == ["a", "b", "x"]
    for servers, why in (("a a:3307 b", "2 machines"), ("localhost b c", "cannot reach"), ("a:3390 b c", "port")):
        with pytest.raises(SetupError, match=why):
            place(servers)


@pytest.mark.parametrize(("size", "uptime", "reserve"), [(0, 0, 4), (300, 30 * DAY, 43), (30, 60, 43)])
def test_reserve_follows_the_primarys_binary_logs(size, uptime, reserve):
    primary = replace(server(1), binlog_bytes=size * GB, uptime=uptime)
    assert choose_reserve(primary, [primary], None) == reserve * GB
    with pytest.raises(SetupError, match="max_binlog_size"):
        choose_reserve(primary, [primary], GB)


def reading(*files, **changes):
    found = server(1, **changes)
    return replace(found, inspection=replace(found.inspection, option_files=frozenset(files)))


@pytest.mark.parametrize(
    ("files", "words"),
    [
        (["/etc/my.cnf", "/etc/mysql/mariadb.conf.d/50-server.cnf"], " /etc/mysql/mariadb.conf.d/zz-kingbus.cnf <"),
        (["/etc/my.cnf", "/etc/my.cnf.d/server.cnf"], " tee -a /etc/my.cnf <"),
        (["/etc/my.cnf", "/srv/db/my.cnf"], " tee -a /srv/db/my.cnf <"),
        ([], "does not show its own"),
    ],
)
def test_lines_go_where_the_server_reads_them_last(files, words):
    command, *_ = server_steps.list_copy_commands(reading(*files), "site/db1.cnf", [])
    assert words in command


def test_no_command_is_printed_that_could_hit_another_server_of_the_machine():
    both = [reading("/etc/my.cnf"), reading("/etc/my.cnf", address="db1:3307")]
    assert server_steps.list_copy_commands(both[0], "file", both) == []
    assert server_steps.list_restart_commands(both[0], both) == []


def test_only_a_candidate_is_restarted_to_log_what_it_applies():
    replicas = [server(n, link(1, delay=delay), unlogged="log_slave_updates") for n, delay in ((2, 0), (3, 3600))]
    files = {each.address: "file" for each in replicas}
    candidate, delayed = server_steps.list_steps(settings.assess(server(1), replicas), files, replicas)
    assert candidate.endswith("ssh db2 sudo systemctl restart mariadb")
    assert "restart" not in delayed
