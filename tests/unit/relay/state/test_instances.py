"""The record of the database servers."""

import pytest

from kingbus.base.pb.command_pb2 import SourceChoice, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.relay.state.choice import REASON_FAILOVER, build_record_for_new_source
from kingbus.relay.state.instances import (
    DatabaseInstance,
    InvalidInstanceChangeError,
    edit,
    list_former_sources_to_rejoin,
    list_instances,
    record_former_source_rejoined,
    record_roles_after_source_change,
    remove_database_instance,
)


def old_choice():
    lost = {"address": "c:1", "server_uuid": "c", "awaits_rejoin": True}
    forgotten = {"address": "d:1", "server_uuid": "d"}
    filtered = {"server_uuid": "b", "user": "cdc"}
    return SourceChoice(address="a:1", server_uuid="a", retired=[lost, forgotten], filtered=[filtered])


def entries(choice):
    return {each.address: each for each in list_instances(choice, SourceConfig(addresses=["b:1"]))}


def roles(choice):
    return {address: each.role for address, each in entries(choice).items()}


def test_instance_list_from_an_older_version_is_read():
    choice = old_choice()
    assert roles(choice) == {"a:1": "source", "b:1": "replica", "c:1": "former-source"}
    assert [each.may_promote for each in entries(choice).values()] == [True, False, True]


def test_failover_updates_the_source_and_former_source_roles():
    before = old_choice()
    edit(before, entries(before)["b:1"], {"identity": "b", "tls": {"SSL": "1"}})
    choice = build_record_for_new_source(before, GtidSet(), address="b:1", server_uuid="b", reason=REASON_FAILOVER)
    record_roles_after_source_change(before, choice)
    assert roles(choice) == {"b:1": "source", "a:1": "former-source", "c:1": "former-source"}
    assert entries(choice)["b:1"].tls == {"SSL": "1"}
    record_former_source_rejoined(choice, "a")
    assert entries(choice)["a:1"] == DatabaseInstance(address="a:1", identity="a", may_promote=True)


@pytest.mark.parametrize("found", [{"held": "it may have confirmed them"}, {"is_wiped": True}])
def test_old_source_needing_manual_repair_is_omitted_from_the_automatic_rejoin_list(found):
    choice = old_choice()
    edit(choice, entries(choice)["c:1"], {"started": 1})
    assert list_former_sources_to_rejoin(choice) == ["c:1"]
    edit(choice, entries(choice)["c:1"], found)
    assert list_former_sources_to_rejoin(choice) == []


def test_server_with_replication_filters_is_marked_as_missing_data_until_reseeded():
    choice = old_choice()
    for _ in range(2):
        remove_database_instance(choice, "b:1")
        edit(choice, entries(choice)["b:1"], {"identity": "b", "role": "replica"})
        assert entries(choice)["b:1"].suspect
    for role in ("seeding", "replica"):
        edit(choice, entries(choice)["b:1"], {"role": role})
    assert not entries(choice)["b:1"].suspect


@pytest.mark.parametrize(
    ("address", "changes"),
    [("a:1", {"role": "seeding"}), ("b:1", {"role": "seeding", "identity": "a"}), ("c:1", {"identity": "stranger"})],
)
def test_editing_an_instance_cannot_change_the_source_role_or_add_an_unknown_server(address, changes):
    choice = old_choice()
    with pytest.raises(InvalidInstanceChangeError):
        edit(choice, entries(choice)[address], changes)


@pytest.mark.parametrize("priority", [0, 80])
def test_failover_priority_of_a_server_survives_failover_reseeding_and_rejoin(priority):
    before = old_choice()
    assert entries(before)["a:1"].priority == 50
    edit(before, entries(before)["a:1"], {"priority": priority})
    choice = build_record_for_new_source(before, GtidSet(), address="b:1", server_uuid="b", reason=REASON_FAILOVER)
    record_roles_after_source_change(before, choice)
    record_former_source_rejoined(choice, "a")
    edit(choice, entries(choice)["a:1"], {"role": "seeding"})
    edit(choice, entries(choice)["a:1"], {"role": "replica", "identity": "new"})
    assert entries(choice)["a:1"].priority == priority
    edit(choice, entries(choice)["a:1"], {"priority": 50})
    assert not any(each.HasField("priority") for each in choice.instances)
