"""Which servers may be recovered, and what comes next at any point of a recovery."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest

from kingbus.base.inputs.addresses import Address
from kingbus.cli.common.outcomes import UsageError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.recover.commands.options import format_exactness_verdict, parse_gtid_arguments
from kingbus.recover.run import checks, steps
from kingbus.recover.run.runner import RelayNodeSelector
from kingbus.recover.run.steps import NextRecoveryStep, RecoveryReplicationStage
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from tests.support.cli.restored_servers import OWN, RESTORED, SOURCE

NODE = Address(host="10.0.0.1", port=3390)
OTHER = Address(host="10.0.0.2", port=3390)
MARIADB_10 = ReplicationSqlDialect.from_flavor_and_version("mariadb", "10.11.6-MariaDB")
RESTORED_MARIADB = RestoredServerStatus(
    flavor="mariadb", version="11.8.3-MariaDB", server_id=7, executed=GtidSet.parse("0-1-6")
)
PLAN: Mapping[str, Any] = {"flavor": "mysql", "end": f"{SOURCE}:1-9", "source_uuids": [SOURCE], "source_ids": [1]}


@pytest.mark.parametrize(
    ("found", "why"),
    [
        ({"group": "Group Replication"}, "is a member of Group Replication"),
        ({"readers": ["repl@10.0.0.9:4711"]}, r"in use: its binary log is read by repl@10\.0\.0\.9"),
        (
            {"replication": ReplicaStatus(address="db1:3306", user="repl", receives="Yes")},
            "is a live replica of db1:3306",
        ),
        ({"replication": ReplicaStatus(address="db1:3306", user="repl")}, "is still set up as a replica of db1:3306"),
        ({"has_gtids": False}, "has no GTIDs"),
        ({"executed": GtidSet()}, "has 3 tables, but no GTID set for their content"),
        ({"passes_over": ["replica_skip_errors=1062"]}, "after errors, .*: replica_skip_errors=1062"),
        ({"super_read_only": True}, "has super_read_only=ON"),
        ({"events": 2}, "runs 2 scheduled events"),
    ],
)
def test_unsafe_recovery_target_is_refused_with_a_hint(found: dict[str, Any], why: str) -> None:
    checks.check(RESTORED, names_backup=False)
    with pytest.raises(RestoredServerError, match=why) as refused:
        checks.check(replace(RESTORED, **found), names_backup=False)
    assert refused.value.hint


@pytest.mark.parametrize(
    ("version", "in_binary_logs", "is_sure"),
    [
        ("5.6.51", "", True),  # has no table of them
        ("5.7.44-log", "", False),
        ("5.7.44-log", ":5-6", True),
        ("8.0.16", "", False),
        ("8.0.17", "", True),
    ],
)
def test_recovery_before_mysql_8_0_17_trusts_gtid_executed_only_if_binlogs_confirm_it(
    version: str, in_binary_logs: str, is_sure: bool
) -> None:
    """A copy of the files without them may have newer rows than GTIDs."""
    logged = GtidSet.parse(f"{SOURCE}{in_binary_logs}") if in_binary_logs else GtidSet()
    facts = replace(RESTORED, version=version, purged=RESTORED.executed.subtract(logged))
    checks.check(facts, names_backup=True)
    if is_sure:
        checks.check(facts, names_backup=False)
        return
    with pytest.raises(RestoredServerError, match="may contain more than its gtid_executed"):
        checks.check(facts, names_backup=False)
    ours = ReplicaStatus(address="10.0.0.1:3390", user="recovery-1")
    checks.check(replace(facts, replication=ours), names_backup=False)


def test_mariadb_recovery_target_without_binlogs_requires_a_backup_position() -> None:
    """A source that once was a replica still has the position from before its promotion."""
    checks.check(RESTORED_MARIADB, names_backup=False)
    facts = replace(RESTORED_MARIADB, user_table_count=3, purged=GtidSet.parse("0-1-6"))
    checks.check(facts, names_backup=True)
    with pytest.raises(RestoredServerError, match="may contain more than its gtid_slave_pos"):
        checks.check(facts, names_backup=False)


def test_server_replicating_as_a_recovery_user_is_accepted_as_a_recovery_target() -> None:
    ours = ReplicaStatus(address="10.0.0.1:3390", user="recovery-1", receives="Yes", applies=True)
    checks.check(replace(RESTORED, replication=ours), names_backup=False)


@pytest.mark.parametrize(
    ("found", "why"),
    [
        ({"server_uuid": SOURCE}, "has the server_uuid of a source"),
        ({"server_id": 1}, "has the server_id of a source, 1"),
        (
            {"executed": GtidSet.parse(f"{SOURCE}:1-6,{OWN}:1-3")},
            f"has its own transactions, which the source never had: {OWN}:1-3",
        ),
        ({"flavor": "mariadb"}, "is MariaDB, but the log is from MySQL"),
    ],
)
def test_a_server_that_is_incompatible_with_the_restore_plan_is_refused(found: dict[str, Any], why: str) -> None:
    checks.require_compatible_with_sources(RESTORED, PLAN, names_backup=False)
    with pytest.raises(RestoredServerError, match=why):
        checks.require_compatible_with_sources(replace(RESTORED, **found), PLAN, names_backup=False)


def test_target_sharing_a_server_id_with_any_mariadb_source_is_refused() -> None:
    plan = {"flavor": "mariadb", "end": "0-7-9,1-2-3", "source_uuids": [], "source_ids": [2]}
    with pytest.raises(RestoredServerError, match="server_id of a source, 7"):
        checks.require_compatible_with_sources(RESTORED_MARIADB, plan, names_backup=False)


@pytest.mark.parametrize(
    ("facts", "executed", "statements"),
    [
        # It knows what it contains.
        (RESTORED, f"{SOURCE}:1-6", []),
        # The same after a recovery has begun.
        (RESTORED, f"{SOURCE}:1-8", []),
        # A dump without GTIDs was loaded: what is there is its own.
        (RESTORED, f"{OWN}:1-3", ["RESET BINARY LOGS AND GTIDS", f"SET GLOBAL gtid_purged='{SOURCE}:1-6'"]),
        # A copy of its files knows less than the backup.
        (
            replace(RESTORED, version="5.7.44"),
            f"{SOURCE}:1-2",
            ["RESET MASTER", f"SET GLOBAL gtid_purged='{SOURCE}:1-6'"],
        ),
    ],
)
def test_recovery_sets_the_target_servers_gtid_state_from_the_backups_gtid_set(
    facts: RestoredServerStatus, executed: str, statements: list[str]
) -> None:
    backup = GtidSet.parse(f"{SOURCE}:1-6")
    assert checks.statements_to_set_backup_gtids(replace(facts, executed=GtidSet.parse(executed)), backup) == statements


def test_recovery_refuses_a_server_with_transactions_that_are_not_in_the_backup() -> None:
    with pytest.raises(RestoredServerError, match=f"not in the backup: {SOURCE}:5-6"):
        checks.statements_to_set_backup_gtids(RESTORED, GtidSet.parse(f"{SOURCE}:1-4,{OWN}:9"))


def test_a_server_whose_gtid_executed_exceeds_its_backup_is_refused() -> None:
    """Of a dump by mysqldump 5.7.36 to 5.7.40, or from binary logs that it found."""
    facts = replace(RESTORED, version="5.7.44", executed=GtidSet.parse(f"{SOURCE}:1-6,{OWN}:1"))
    with pytest.raises(RestoredServerError, match=f"are not in its backup: {SOURCE}:5-6") as refused:
        checks.require_no_gtids_beyond_backup(facts, had("1-4"), end=had("1-9"), claimed=None)
    assert f"RESET MASTER; SET GLOBAL gtid_purged='{SOURCE}:1-4'; and" in refused.value.hint
    checks.require_no_gtids_beyond_backup(facts, had("1-6"), end=had("1-9"), claimed=None)
    # An earlier run has finished, or a dump claimed just that.
    checks.require_no_gtids_beyond_backup(facts, had("1-4"), end=had("1-6"), claimed=None)
    with pytest.raises(RestoredServerError, match="are not in its backup"):
        checks.require_no_gtids_beyond_backup(facts, had("1-4"), end=had("1-6"), claimed=had("1-6"))
    ours = ReplicaStatus(address="10.0.0.1:3390", user="recovery-1")
    checks.require_no_gtids_beyond_backup(replace(facts, replication=ours), had("1-4"), end=had("1-9"), claimed=None)


def test_backup_position_from_a_different_binlog_history_is_refused() -> None:
    with pytest.raises(RestoredServerError, match=f"is not one of this log: .* as {SOURCE}:7"):
        checks.require_no_gtids_beyond_backup(RESTORED, had("1-7"), end=had("1-9"), claimed=had("1-6"))


def test_backup_with_an_empty_gtid_set_is_accepted_only_for_a_server_without_tables() -> None:
    """An unset variable in a script must not have everything applied again."""
    empty = replace(RESTORED, executed=GtidSet.parse(f"{OWN}:1-3"), user_table_count=0)
    assert checks.statements_to_set_backup_gtids(empty, GtidSet()) == [
        "RESET BINARY LOGS AND GTIDS",
        "SET GLOBAL gtid_purged=''",
    ]
    with pytest.raises(RestoredServerError, match="has 3 tables, but the given backup contains"):
        checks.statements_to_set_backup_gtids(replace(empty, user_table_count=3), GtidSet())
    with pytest.raises(RestoredServerError, match="has 3 tables, but the given backup contains"):
        checks.require_no_gtids_beyond_backup(RESTORED, GtidSet(), end=had("1-9"), claimed=None)
    checks.require_no_gtids_beyond_backup(RESTORED, GtidSet(), end=had("1-6"), claimed=None)  # a run has finished
    assert checks.statements_to_set_backup_gtids(RESTORED, GtidSet()) == []


def test_gtid_slave_pos_of_mariadb_is_set_from_the_backup() -> None:
    facts = replace(RESTORED_MARIADB, executed=GtidSet.parse("0-7-50"))
    assert checks.statements_to_set_backup_gtids(facts, GtidSet.parse("0-1-6")) == [
        "RESET MASTER",
        "SET GLOBAL gtid_slave_pos='0-1-6'",
    ]
    unlogged = replace(RESTORED_MARIADB, executed=GtidSet(), has_binlog=False)
    assert checks.statements_to_set_backup_gtids(unlogged, GtidSet.parse("0-1-6")) == [
        "SET GLOBAL gtid_slave_pos='0-1-6'"
    ]


def test_recovery_does_not_set_newer_gtids_on_a_server_restored_from_an_older_backup() -> None:
    older = replace(RESTORED, purged=RESTORED.executed)
    assert not checks.may_reset_binlog(older, had("1-9"), holds_dump=True, is_untouched=True)
    # Before 8.0.17 a copy of the files may know less than it has.
    older = replace(older, version="5.7.44")
    assert checks.may_reset_binlog(older, had("1-9"), holds_dump=False, is_untouched=True)


@pytest.mark.parametrize(
    ("earlier", "executed", "wanted", "why"),
    [
        ("8", "1-6", "", ""),  # it had not come to that yet
        ("8", "1-6:8", "8", ""),
        ("8", "1-6:8", "7-8", ""),
        ("8", "1-6:8", "", f"left out {SOURCE}:8, but this one does not"),
        ("3:8", "1-8", "8", f"left out {SOURCE}:3, but this one does not"),
        (None, "1-8", "8", ""),
        (None, "1-8", "", "left out transactions, and the relay no longer knows which"),
    ],
)
def test_resumed_recovery_must_skip_the_same_gtids_as_the_earlier_run(
    earlier: str | None, executed: str, wanted: str, why: str
) -> None:
    """The server counts it as executed, so nothing else would tell that it is missing."""
    replication = ReplicaStatus(address="10.0.0.1:3390", user="recovery-without-1")
    facts = replace(RESTORED, executed=had(executed), replication=replication)
    known = had(earlier) if earlier is not None else None
    left_out = had(wanted) if wanted else GtidSet()
    if not why:
        checks.require_earlier_skips_still_wanted(facts, known, left_out)
        return
    with pytest.raises(RestoredServerError, match=why) as refused:
        checks.require_earlier_skips_still_wanted(facts, known, left_out)
    assert "--without" in refused.value.hint


def test_transactions_to_skip_can_be_given_as_a_gtid_set() -> None:
    assert parse_gtid_arguments([f"{SOURCE}:5", f"{SOURCE}:7-8,{OWN}:1"], "--without") == GtidSet.parse(
        f"{SOURCE}:5:7-8,{OWN}:1"
    )
    assert parse_gtid_arguments(["0-1-9,0-1-11"], "--without").count() == 2
    for wrong in ("5", f"{SOURCE}:1-200001", "", " ", ","):
        with pytest.raises(UsageError, match="--without"):
            parse_gtid_arguments([wrong], "--without")


def test_a_transaction_that_is_already_applied_cannot_be_skipped() -> None:
    """Also by a command that is repeated with a --without that the first one did not have."""
    gtid = f"{SOURCE}:8"
    assert checks.were_certainly_skipped({})
    assert checks.were_certainly_skipped({gtid: False})
    assert not checks.were_certainly_skipped({gtid: None})
    with pytest.raises(RestoredServerError, match=f"has applied {gtid} already"):
        checks.were_certainly_skipped({gtid: True, f"{SOURCE}:9": None})
    checks.require_unwanted_not_in_backup(had("1-9"), had("8"), had("1-9"))
    with pytest.raises(RestoredServerError, match=f"already contains {gtid}"):
        checks.require_unwanted_not_in_backup(had("1-8"), had("8"), had("1-9"))


def test_a_server_that_is_already_past_the_requested_end_is_refused() -> None:
    facts = replace(RESTORED, executed=GtidSet.parse(f"{SOURCE}:1-6,{OWN}:1"))
    checks.require_not_past_recovery_target(facts, had("1-6"))
    with pytest.raises(RestoredServerError, match=f"past that end: it already has {SOURCE}:5-6"):
        checks.require_not_past_recovery_target(facts, had("1-4"))


# -- steps ----------------------------------------------------------------------------------------

STAGE = RecoveryReplicationStage(
    user="recovery-1",
    password="it's",
    relay_node_addresses=(NODE,),
    end=GtidSet.parse(f"{SOURCE}:1-9"),
    file="binlog.000002",
    position=700,
    gtids_to_skip=GtidSet.parse(f"{SOURCE}:8"),
    gtids_to_skip_at_end=GtidSet(),
)
RUNNING = ReplicaStatus(
    address=str(NODE), user="recovery-1", receives="Yes", applies=True, executed_until=("binlog.000002", 400)
)


def had(numbers: str) -> GtidSet:
    return GtidSet.parse(f"{SOURCE}:{numbers}")


@pytest.mark.parametrize(
    ("replication", "executed", "step"),
    [
        (None, "1-6", NextRecoveryStep.ATTACH),
        (replace(RUNNING, user="recovery-0"), "1-6:8", NextRecoveryStep.ATTACH),  # an interrupted one's
        (RUNNING, "1-6", NextRecoveryStep.ATTACH),  # it must not receive what is left out
        (replace(RUNNING, receives="No"), "1-6:8", NextRecoveryStep.START),
        (replace(RUNNING, applies=False), "1-6:8", NextRecoveryStep.START),
        (replace(RUNNING, receives="Connecting"), "1-6:8", NextRecoveryStep.WAIT),
        (RUNNING, "1-8", NextRecoveryStep.WAIT),
        (RUNNING, "1-9", NextRecoveryStep.REACHED),
        (None, "1-9", NextRecoveryStep.REACHED),
    ],
)
def test_next_recovery_step_is_chosen_from_replica_status_and_gtid_executed(
    replication: ReplicaStatus | None, executed: str, step: NextRecoveryStep
) -> None:
    assert steps.decide_next_recovery_step(STAGE, replication, had(executed)) is step


@pytest.mark.parametrize(
    ("found", "executed", "why"),
    [
        ({"apply_error": ReplicationThreadError(1062, "Duplicate entry")}, "1-8", "cannot apply a transaction: Dupl"),
        ({"filters": ("Replicate_Do_DB=shop",)}, "1-8", "replication filters: Replicate_Do_DB=shop"),
        (
            {"receive_error": ReplicationThreadError(1236, "Got fatal error")},
            "1-8",
            "cannot receive the missing transactions",
        ),
        ({"receive_error": ReplicationThreadError(13114, "Got fatal error")}, "1-8", "cannot receive"),
        ({"executed_until": ("binlog.000002", 700)}, "1-8", "has read everything, but has not applied .*:9$"),
        ({}, "1-10", "has transactions that are not before the end point of the recovery: .*:10$"),
    ],
)
def test_a_server_that_cannot_continue_replicating_raises_an_error_with_the_reason(
    found: dict[str, Any], executed: str, why: str
) -> None:
    with pytest.raises(RestoredServerError, match=why):
        steps.decide_next_recovery_step(STAGE, replace(RUNNING, **found), had(executed))


def test_skipped_gtids_are_committed_empty_before_replication_can_start() -> None:
    """A server that restarts in between replicates by itself, so it has no password yet."""
    dialect = ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.6")
    workers = {"replica_parallel_workers": 4}
    said = steps.replication_setup_statements(
        dialect, STAGE, NODE, executed=had("1-6"), is_set_up=True, settings=workers
    )
    assert said[:3] == ["STOP REPLICA", "RESET REPLICA", "SET GLOBAL replica_parallel_workers=4"]
    assert "SOURCE_USER='recovery-1', SOURCE_PASSWORD=''," in said[3]
    assert said[4:8] == [f"SET GTID_NEXT='{SOURCE}:8'", "BEGIN", "COMMIT", "SET GTID_NEXT='AUTOMATIC'"]
    assert said[8].startswith("CHANGE REPLICATION SOURCE TO SOURCE_HOST='10.0.0.1', SOURCE_PORT=3390")
    assert "SOURCE_PASSWORD='it''s'" in said[8]
    assert "SOURCE_AUTO_POSITION=1" in said[8]
    again = steps.replication_setup_statements(
        dialect, STAGE, NODE, executed=had("1-6:8"), is_set_up=False, settings={}
    )
    assert again == said[8:]


def test_mariadb_recovery_skips_transactions_by_advancing_gtid_slave_pos() -> None:
    dialect = ReplicationSqlDialect.from_flavor_and_version("mariadb", "11.8.3-MariaDB")
    stage = replace(
        STAGE, end=GtidSet.parse("0-1-7"), gtids_to_skip=GtidSet(), gtids_to_skip_at_end=GtidSet.parse("0-1-8..8")
    )
    said = steps.replication_setup_statements(
        dialect, stage, NODE, executed=GtidSet.parse("0-1-6"), is_set_up=True, settings={"slave_parallel_threads": 4}
    )
    assert said[:4] == [
        "STOP SLAVE",
        "RESET SLAVE",
        "SET GLOBAL slave_parallel_threads=4",
        "SET GLOBAL gtid_slave_pos='0-1-6'",
    ]
    assert said[4].startswith("CHANGE MASTER TO MASTER_HOST='10.0.0.1'")
    assert "MASTER_USE_GTID=slave_pos" in said[4]
    assert steps.mariadb_skip_gtid_statements(dialect, stage) == ["STOP SLAVE", "SET GLOBAL gtid_slave_pos='0-1-8'"]
    assert steps.decide_next_recovery_step(stage, None, GtidSet.parse("0-1-8")) is NextRecoveryStep.REACHED


def test_target_servers_original_settings_are_restored_after_recovery() -> None:
    """Meanwhile it applies in parallel, and soon leaves a node that hangs."""
    dialect = ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.6")
    own = {"replica_parallel_workers": 1, "replica_net_timeout": 3600}
    changed = steps.compute_recovery_settings(dialect, own)
    assert changed == {"replica_parallel_workers": 16, "replica_net_timeout": 20}
    assert steps.compute_recovery_settings(dialect, changed) == {}
    assert steps.replication_teardown_statements(dialect, own) == [
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "SET GLOBAL replica_parallel_workers=1",
        "SET GLOBAL replica_net_timeout=3600",
    ]


def test_recovery_target_connects_with_tls_when_the_node_offers_it() -> None:
    stage = replace(STAGE, tls=True)
    for dialect, word in (
        (ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.6"), "SOURCE"),
        (MARIADB_10, "MASTER"),
    ):
        said = steps.replication_setup_statements(
            dialect, stage, NODE, executed=had("1-6:8"), is_set_up=False, settings={}
        )
        assert f"{word}_SSL=1" in said[-1]


def test_recovery_target_tries_the_next_node_when_it_cannot_connect() -> None:
    """Also if that accepts connections and says nothing, as one that hangs."""
    nodes = RelayNodeSelector([NODE, OTHER], now=0)
    connecting = replace(RUNNING, receives="Connecting")
    assert nodes.switch_node_if_unreachable(connecting, now=14) == ""
    assert nodes.switch_node_if_unreachable(RUNNING, now=20) == ""
    assert nodes.switch_node_if_unreachable(connecting, now=34) == ""
    assert nodes.switch_node_if_unreachable(connecting, now=35) == "10.0.0.1:3390 does not answer"
    assert nodes.current_address == OTHER
    refused = replace(connecting, receive_error=ReplicationThreadError(2003, "Connection refused"))
    assert nodes.switch_node_if_unreachable(refused, now=49) == ""
    assert nodes.switch_node_if_unreachable(refused, now=50) == "Connection refused (error 2003)"
    assert nodes.current_address == NODE


@pytest.mark.parametrize(
    ("error", "reached", "why"),
    [
        (
            ReplicationThreadError(),
            False,
            "cannot reach any member of the relay cluster: 10.0.0.2:3390 does not answer",
        ),
        (ReplicationThreadError(1045, "Access denied"), True, "the recovery was removed"),
    ],
)
def test_a_server_that_cannot_connect_to_any_node_raises_an_error_with_the_reason(
    error: ReplicationThreadError, reached: bool, why: str
) -> None:
    nodes = RelayNodeSelector([NODE, OTHER], now=0)
    if reached:
        nodes.switch_node_if_unreachable(RUNNING, now=0)
    connecting = replace(RUNNING, receives="Connecting", receive_error=error)
    assert nodes.switch_node_if_unreachable(connecting, now=15)
    with pytest.raises(RestoredServerError, match=why) as refused:
        nodes.switch_node_if_unreachable(connecting, now=30)
    assert refused.value.hint


def test_recovery_progress_sums_applied_bytes_across_binlog_files() -> None:
    files = [
        {"file": "binlog.000001", "bytes": 100, "until": 300},
        {"file": "binlog.000002", "bytes": 696, "until": 700},
    ]
    places = [("binlog.000001", 150), ("binlog.000001", 250), ("binlog.000002", 4), ("", 0)]
    assert [steps.count_applied_binlog_bytes(files, *place) for place in places] == [0, 50, 100, 0]
    assert steps.count_applied_binlog_bytes(files, "binlog.000002", 700) == 796


def test_verdict_of_a_dry_run_with_a_warning() -> None:
    assert format_exactness_verdict(["a doubt"], verb="would be").startswith("The result would not be exact:")
