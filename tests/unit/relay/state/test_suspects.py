"""The record of why a server's rows may differ from the source's."""

from dataclasses import replace

import pytest

from kingbus.base.pb.command_pb2 import SourceChoice
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.facts import ServerDurabilityReport
from kingbus.relay.state import suspects
from kingbus.relay.state.choice import REASON_FAILOVER, build_record_for_new_source, record_gtids_skipped_in_restore
from kingbus.relay.state.instances import (
    DatabaseInstance,
    edit,
    list_instances,
    mark_wiped_servers_suspect,
    remove_database_instance,
    stays_closed,
)
from kingbus.relay.state.suspects import (
    TableComparisonResult,
    find_server_record,
    get_reason_rows_may_differ,
    note_sighting,
)

LAX = "innodb_flush_log_at_trx_commit=0"
FILTER = "Replicate_Ignore_Table=shop.orders"
REPLICA = ServerDurabilityReport(identity="b", address="b:1", started=100, omissions="")
MISTAKE = GtidSet.parse("3e11fa47-71ca-11e1-9e33-c80aa9429562:7")


@pytest.fixture
def choice():
    found = SourceChoice(address="a:1", server_uuid="a", is_guarded=True)
    for name in "bc":
        edit(found, DatabaseInstance(address=f"{name}:1"), {"identity": name, "may_promote": True})
    return found


def verify(choice, identity="b", **fields):
    number = find_server_record(choice, identity).suspect_number
    given = {"against": "a", "suspect_number": number, "difference": "", "is_complete": True}
    return suspects.record_table_comparison_result(
        choice, TableComparisonResult(identity=identity, **given | fields), 5
    )


@pytest.mark.parametrize(
    ("before", "after", "shutdown", "is_marked"),
    [
        ("", "", None, False),
        (LAX, LAX, "orderly", False),
        (LAX, LAX, "crash", True),
        (LAX, "", "crash", True),
        ("", LAX, "crash", True),
        (LAX, LAX, "unproven", True),
    ],
)
def test_restarted_server_is_flagged_for_possible_data_loss_unless_proven_intact(
    choice, before, after, shutdown, is_marked
):
    note_sighting(choice, replace(REPLICA, lax_flushing=before))
    note_sighting(choice, replace(REPLICA, started=200, lax_flushing=after, shutdown=shutdown))
    assert (LAX in get_reason_rows_may_differ(choice, "b")) == is_marked
    assert find_server_record(choice, "b").started == 200


def test_restarted_server_has_a_data_loss_warning_unless_it_shut_down_cleanly(choice):
    note_sighting(choice, replace(REPLICA, lax_flushing=LAX, binlog="bin.1"))
    restarted = replace(REPLICA, started=200, binlog="bin.2")
    note_sighting(choice, restarted)
    record = find_server_record(choice, "b")
    assert (record.suspect, record.binlog) == ("", "bin.1")
    assert suspects.describe_data_loss_risk(choice, "b") == suspects.POSSIBLE_CRASH_WARNING
    note_sighting(choice, replace(restarted, shutdown="last-orderly"))
    assert not suspects.describe_data_loss_risk(choice, "b")


def test_clean_restart_does_not_clear_a_data_loss_warning_from_an_earlier_restart(choice):
    for started, shutdown in ((100, None), (200, None), (300, None), (300, "last-orderly")):
        seen = replace(REPLICA, lax_flushing=LAX, started=started, shutdown=shutdown)
        note_sighting(choice, seen)
    assert LAX in get_reason_rows_may_differ(choice, "b")


def test_successful_data_comparison_clears_the_data_loss_warning_from_a_restart(choice):
    restarted = replace(REPLICA, lax_flushing=LAX, started=200)
    note_sighting(choice, replace(restarted, started=100))
    note_sighting(choice, restarted)
    verify(choice)
    note_sighting(choice, restarted)
    assert not suspects.describe_data_loss_risk(choice, "b")


def test_data_mismatch_updates_the_data_loss_reason_and_clears_the_verification_time(choice):
    verify(choice)
    suspects.mark_server_suspect(choice, "b", "it has crashed")
    verify(choice, difference="shop.orders differs")
    record = find_server_record(choice, "b")
    assert (record.suspect, record.verified_at) == ("shop.orders differs", 0)


def test_replica_is_not_flagged_for_differing_from_a_non_promotable_server(choice):
    edit(choice, list_instances(choice, None)[1], {"may_promote": False})
    verify(choice, against="c", difference="shop.orders differs")
    assert not get_reason_rows_may_differ(choice, "b")


def test_data_loss_flag_survives_restart_address_change_and_failover_until_reseed(choice):
    note_sighting(choice, replace(REPLICA, omissions=FILTER))
    note_sighting(choice, replace(REPLICA, started=200))
    remove_database_instance(choice, "b:1")
    choice = build_record_for_new_source(choice, GtidSet(), address="c:1", server_uuid="c", reason=REASON_FAILOVER)
    edit(choice, DatabaseInstance(address="moved:1"), {"identity": "b", "role": "replica"})
    assert FILTER in {each.address: each for each in list_instances(choice, None)}["moved:1"].suspect
    for role in ("seeding", "replica"):
        edit(choice, list_instances(choice, None)[1], {"role": role})
    assert not get_reason_rows_may_differ(choice, "b")


def test_replication_filter_on_the_source_does_not_flag_it_for_data_loss(choice):
    note_sighting(choice, replace(REPLICA, identity="a", address="a:1", omissions=FILTER))
    assert not get_reason_rows_may_differ(choice, "a")


def test_removing_and_adding_a_server_does_not_clear_its_data_loss_flag(choice):
    edit(choice, list_instances(choice, None)[0], {"is_wiped": True})
    assert get_reason_rows_may_differ(choice, "b") == suspects.WIPED_SERVER_REASON, "as version 0.4.0 has stored it"
    mark_wiped_servers_suspect(choice)
    edit(choice, list_instances(choice, None)[0], {"role": "replica"})
    assert get_reason_rows_may_differ(choice, "b") == suspects.WIPED_SERVER_REASON


def test_failover_to_a_recovered_server_flags_the_other_servers_for_data_loss(choice):
    before = record_gtids_skipped_in_restore(choice, "b", MISTAKE)
    assert get_reason_rows_may_differ(before, "b") == suspects.SKIPPED_TRANSACTIONS_REASON
    after = build_record_for_new_source(before, GtidSet(), address="b:1", server_uuid="b", reason=REASON_FAILOVER)
    after.left_out = MISTAKE.encode()
    suspects.mark_servers_with_extra_rows(before, after)
    assert [bool(get_reason_rows_may_differ(after, each)) for each in "bc"] == [False, True]


def test_successful_verification_clears_the_data_loss_flag_and_records_the_time(choice):
    choice.filtered.add(server_uuid="b", user="cdc")
    suspects.mark_server_suspect(choice, "b", "it has crashed")
    assert "no longer suspect" in verify(choice)
    assert (get_reason_rows_may_differ(choice, "b"), find_server_record(choice, "b").verified_at) == ("", 5)


@pytest.mark.parametrize("obstacle", ["some tables", "suspect reference", "marked", "filter"])
def test_inconclusive_verification_does_not_clear_the_data_loss_flag(choice, obstacle):
    note_sighting(choice, replace(REPLICA, omissions=FILTER))
    number = find_server_record(choice, "b").suspect_number
    if obstacle != "filter":
        note_sighting(choice, REPLICA)
        number += obstacle != "marked"
    if obstacle == "suspect reference":
        suspects.mark_server_suspect(choice, "a", "it has crashed")
    verify(choice, suspect_number=number, is_complete=obstacle != "some tables")
    assert FILTER in get_reason_rows_may_differ(choice, "b")
    assert not find_server_record(choice, "b").verified_at


def test_data_mismatch_flags_the_replica_and_not_the_source(choice):
    verify(choice, "a", against="b", difference="shop.orders differs")
    assert [get_reason_rows_may_differ(choice, each) for each in "ab"] == ["", "shop.orders differs"]
    verify(choice, "c", against="b", difference="shop.orders differs")
    assert not get_reason_rows_may_differ(choice, "c")


def test_crashed_source_with_unsafe_flush_settings_stays_read_only_until_used_again(choice):
    source = ServerDurabilityReport(identity="a", address="a:1", started=100, lax_flushing=LAX)
    note_sighting(choice, source)
    note_sighting(choice, replace(source, started=200, shutdown="crash"))
    assert stays_closed(choice)
    edit(choice, list_instances(choice, None)[-1], {"started": 200})
    assert not stays_closed(choice)


def test_full_list_frees_the_records_of_servers_that_are_gone(choice):
    suspects.mark_server_suspect(choice, "b", "it has crashed")
    suspects.mark_server_suspect(choice, "removed", "it has crashed", "d:1")
    note_sighting(choice, replace(REPLICA, identity="unmarked", address="e:1"))
    for number in range(300):
        suspects.mark_server_suspect(choice, f"server-{number}", "it has crashed", "reused:1")
    assert len(choice.servers) == suspects.SERVER_HISTORY_RECORDS_MAX
    assert all(each.suspect for each in choice.servers)
    assert all(get_reason_rows_may_differ(choice, e) for e in ("b", "removed", "server-299"))


def test_full_list_keeps_the_marks_of_all_managed_servers(choice):
    for number in range(suspects.SERVER_HISTORY_RECORDS_MAX):
        choice.instances.add(address=f"db:{number}", identity=f"server-{number}")
        suspects.mark_server_suspect(choice, f"server-{number}", "it has crashed")
    with pytest.raises(suspects.TooManySuspectServersError):
        suspects.mark_server_suspect(choice, "b", "it has crashed")


@pytest.mark.parametrize("restarts", [2, 3, 9])
@pytest.mark.parametrize("unproven", [0, 1])
def test_each_restart_needs_an_orderly_shutdown(choice, restarts, unproven):
    for number in range(restarts + 1):
        seen = replace(REPLICA, lax_flushing=LAX, started=100 + number)
        note_sighting(choice, seen)
        note_sighting(choice, seen)
    shown = restarts - unproven
    note_sighting(choice, replace(seen, shutdown="last-orderly", orderly_shutdowns=shown))
    assert bool(suspects.describe_data_loss_risk(choice, "b")) == bool(unproven)


def test_unknown_start_is_no_restart_and_hides_no_crash(choice):
    note_sighting(choice, replace(REPLICA, lax_flushing=LAX))
    note_sighting(choice, replace(REPLICA, started=0, shutdown="unproven"))
    assert not suspects.describe_data_loss_risk(choice, "b")
    note_sighting(choice, replace(REPLICA, started=200, shutdown="crash"))
    assert LAX in get_reason_rows_may_differ(choice, "b")


def test_applier_error_marks_a_replica_until_it_is_verified(choice):
    note_sighting(choice, replace(REPLICA, apply_error=1032))
    note_sighting(choice, REPLICA)
    assert "1032" in get_reason_rows_may_differ(choice, "b")
    verify(choice)
    assert not get_reason_rows_may_differ(choice, "b")


def test_filter_stays_in_the_reason_beside_other_causes(choice):
    suspects.mark_server_suspect(choice, "b", "it has crashed")
    note_sighting(choice, replace(REPLICA, omissions=FILTER))
    for _ in range(2):
        verify(choice, difference="shop.items differs")
    reason = get_reason_rows_may_differ(choice, "b")
    assert reason == f"shop.items differs; it has replicated with {FILTER}"
