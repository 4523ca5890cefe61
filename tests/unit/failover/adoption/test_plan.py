"""The plan of `instance add`, for facts that are hard to stage with real servers."""

from dataclasses import replace

import pytest

from kingbus.base.errors import KingbusError
from kingbus.failover.adoption.checks import TemporaryObstacleError
from kingbus.failover.adoption.plan import AttachStep, InstanceAddOptions, plan_attachment
from kingbus.failover.adoption.survey import AttachInspection
from kingbus.failover.rejoin.options import ErrantTransactionsError, RewindCannotRestoreDataError
from kingbus.failover.shared import relay_users
from kingbus.failover.shared.channels import (
    ChannelOrigin,
    ClassifiedReplicationChannel,
    SourceLineage,
    UpstreamServer,
    determine_channel_origin,
)
from kingbus.failover.shared.observations import RelayState
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.relay.state.instances import DatabaseInstance

SOURCE, MIDDLE, OTHER, RELAY, OWN = (f"{n * 8}-0000-0000-0000-{n * 12}" for n in "12345")
LOG = GtidSet.parse(f"{SOURCE}:1-20")
HISTORY = SourceLineage(
    source_gtids=LOG,
    relay=frozenset({RELAY, "n1:3390"}),
    source_identifiers=frozenset({SOURCE, "db1:3306"}),
    former_source_identifiers=frozenset(),
)
WISH = InstanceAddOptions(command="kingbus instance add db2:3306 --as ana")


def channel(uuid: str, seen: str = "", **fields) -> ClassifiedReplicationChannel:
    running = {"address": "up:3306", "receives": "Yes", "applies": True, "is_by_gtid": True}
    link = ReplicaStatus(source_uuid=uuid, **(running | fields))
    found = ClassifiedReplicationChannel(replica_status=link, received_gtids=GtidSet.parse(seen))
    return replace(found, origin=determine_channel_origin(found, HISTORY, is_mariadb=False))


def planned(*channels: ClassifiedReplicationChannel, applied=20, purged=0, wish=WISH, relay=None, **fields):
    facts = DatabaseServerFacts(
        address="db2:3306",
        dialect=ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.0"),
        uuid=OWN,
        server_id=2,
        executed=GtidSet.parse(f"{SOURCE}:1-{applied}"),
    )
    survey = AttachInspection(
        server_state=facts,
        relay_state=RelayState(is_changed=False, executed=LOG, source_uuid=SOURCE, **(relay or {})),
        source_history=HISTORY,
        replication_channels=channels,
        relay_purged_gtids=GtidSet.parse(f"{SOURCE}:1-{purged}" if purged else ""),
        **fields,
    )
    return plan_attachment(survey, DatabaseInstance(address="db2:3306"), wish)


@pytest.mark.parametrize(
    ("found", "origin"),
    [
        (channel(SOURCE, address="proxy:6033"), ChannelOrigin.SOURCE),
        (channel("", address="db1:3306"), ChannelOrigin.SOURCE),
        (channel(MIDDLE, f"{SOURCE}:7-9"), ChannelOrigin.INDIRECT),
        (channel(OTHER, f"{OTHER}:1-3"), ChannelOrigin.OTHER),
        (channel(RELAY, address="balancer:3390"), ChannelOrigin.RELAY),
        (channel(OTHER, f"{OTHER}:1", address="n1:3390"), ChannelOrigin.OTHER),
        (channel(MIDDLE), ChannelOrigin.UNKNOWN),
    ],
)
def test_replica_upstream_server_is_identified_by_gtids_and_not_by_address(found, origin):
    assert found.origin is origin


def test_replication_channel_with_an_unknown_source_only_blocks_adding_a_channel():
    leftover = channel("", name="old", receives="No", applies=False)
    with pytest.raises(KingbusError, match="may or may not bring"):
        planned(leftover)
    assert planned(channel(SOURCE), leftover).name == ""


def test_adoption_adds_a_named_channel_if_the_default_channel_uses_another_source():
    assert planned(channel(OTHER, f"{OTHER}:1-3")).name == "kingbus"


def test_adoption_removes_a_duplicate_replication_channel_only_if_it_is_equivalent():
    relayed, old = channel(RELAY, name="kingbus"), channel(MIDDLE, f"{SOURCE}:1-20")
    assert planned(relayed, old).duplicates == [old]
    with pytest.raises(KingbusError, match="differ in delay or filters"):
        planned(relayed, replace(old, replica_status=replace(old.replica_status, delay=3600)))
    with pytest.raises(KingbusError, match="also brings other transactions"):
        planned(relayed, channel(MIDDLE, f"{SOURCE}:1-20,{MIDDLE}:1"))


def test_adoption_refuses_a_replica_whose_source_has_diverged_from_the_relays():
    gtids = GtidSet.parse(f"{SOURCE}:1-10,{OTHER}:1-50")
    dialect = ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.0")
    facts = DatabaseServerFacts(address="b1:3306", dialect=dialect, uuid=OTHER, server_id=1, executed=gtids)
    shard = replace(channel(OTHER), upstreams=(UpstreamServer(facts=facts, gtids=gtids, host_and_port="b1"),))
    shard = replace(shard, origin=determine_channel_origin(shard, HISTORY, is_mariadb=False))
    with pytest.raises(KingbusError, match="gone its own way"):
        planned(shard, applied=10, wish=replace(WISH, is_failover_candidate=False))


def test_adoption_keeps_a_delayed_replicas_relay_logs_if_their_gtids_were_purged():
    delayed = channel(RELAY, f"{SOURCE}:1-20", delay=3600)
    assert AttachStep.POINT not in planned(delayed, applied=5, purged=10).changes
    with pytest.raises(KingbusError, match="cannot send"):
        planned(delayed, applied=5, purged=10, wish=replace(WISH, tls_settings={"SSL": "1"}))


def test_working_replica_is_not_repointed_to_a_relay_with_a_stopped_receiver():
    with pytest.raises(KingbusError, match="receiver is stopped"):
        planned(channel(SOURCE), relay={"status": "stopped"})
    stranded = channel(SOURCE, receives="Connecting")
    assert AttachStep.POINT in planned(stranded, relay={"status": "connecting"}).changes


def test_adoption_waits_for_a_replica_lacking_purged_gtids_unless_it_is_from_a_backup():
    with pytest.raises(TemporaryObstacleError, match=f"{SOURCE}:6-10"):
        planned(channel(SOURCE), applied=5, purged=10)
    with pytest.raises(RewindCannotRestoreDataError, match=f"{SOURCE}:6-10"):
        planned(applied=5, purged=10)


def test_adoption_keeps_the_replicas_replication_user_unless_its_login_is_refused():
    lost = channel(RELAY, receives="Connecting", receive_error=ReplicationThreadError(2003, "no route"))
    refused = channel(RELAY, receives="Connecting", receive_error=ReplicationThreadError(1045, "denied"))
    assert AttachStep.POINT not in planned(channel(RELAY)).changes
    assert (AttachStep.POINT in planned(lost).changes, planned(lost).keeps_replication_user) == (True, True)
    assert not planned(refused).keeps_replication_user


def test_old_source_can_rejoin_as_a_replica_only_without_errant_transactions():
    former = {"retired": frozenset({OWN})}
    assert AttachStep.REJOIN in planned(relay=former).changes
    with pytest.raises(ErrantTransactionsError):
        planned(relay=former, foreign=GtidSet.parse(f"{OWN}:5"))


def user(name: str, channel: str = "", **fields):
    return {"name": name, "channel": channel, "role": "replication"} | fields


@pytest.mark.parametrize(
    ("channel", "users", "name"),
    [
        ("", [], "replica_2"),
        ("orders", [], "replica_2_orders"),
        ("orders", [user("replica_2")], "replica_2_orders"),
        ("orders", [user("replica_2", "orders")], "replica_2"),
        ("", [user("replica_2")], "replica_2"),
        ("", [user("replica_2", "orders")], "replica_2_e3b0c442"),
        ("", [user("replica_2", role="admin")], "replica_2_e3b0c442"),
        ("", [user("replica_2", tables=["shop.*"])], "replica_2_e3b0c442"),
    ],
)
def test_adoption_never_reuses_the_account_of_another_replication_channel(channel, users, name):
    assert relay_users.choose_replication_user_name(relay_users.REPLICA_USER_PREFIX, 2, channel, users) == name
    assert relay_users.is_generated_replica_user(name, 2)
    assert not relay_users.is_generated_replica_user(name, 20)


def test_the_user_of_a_long_channel_name_fits_mysqls_limit():
    assert (
        len(relay_users.choose_replication_user_name(relay_users.PROMOTION_USER_PREFIX, 2**32 - 1, "x" * 64, [])) <= 32
    )
