"""Divides the tests between `scripts/test`, which has ten minutes, and `scripts/test --rest`.

With real processes, `scripts/test` runs a test for each promise, and those in `CHAPTERS`. These tests may use only
the servers of `scripts/servers --core`, and an entry is the beginning of a test's id in tests/integration. It also runs
the tests that start no process, except for `SLOW`. Tests with the marker `thorough` are left to `.ci/nightly`.
"""

from pathlib import Path

PROMISES = {
    "nothing acknowledged is lost": (
        "relay/test_semi_sync.py::test_acknowledged_commits_survive_killing_both_source_and_leader[mariadb]",
    ),
    "the source's transactions, once and in order": (
        "relay/test_end_to_end.py::test_replicas_match_the_source_after_the_leader_is_killed_under_load[mysql-9]",
    ),
    "no half transaction": (
        "relay/test_half_transactions.py::test_transaction_is_delivered_once_if_the_leader_dies_while_receiving_it[mysql-9-4]",
    ),
    "no silent gap or divergence": (
        "sources/test_source_failover.py::test_accepted_gtid_gap_gives_error_1236_to_replicas_that_lack_it",
    ),
    "OK only on evidence, and advice that works": (
        "monitoring/test_doctor.py::test_doctor_reports_wrong_passwords_and_a_replica_that_cannot_apply",
    ),
    "a minority never takes the database down": (
        "cluster/test_spare_connection.py::test_commits_continue_after_a_leader_change_without_a_new_source_login[mysql]",
    ),
    "what was stored opens whole": (
        *(
            f"versions/test_stored_directories.py::test_old_data_directory_opens_intact_and_resumes_replication[{each}]"
            for each in ("083203a-plain", "a126137a-sealed", "53524b8a-mariadb", "a711cab7-sealed")
        ),
        "versions/test_stored_directories.py::test_archive_from_an_earlier_version_can_be_verified_served_and_restored",
    ),
}

CHAPTERS = [
    "archive/test_archive.py::test_replica_resumes_after_an_archive_directory_outage",
    "relay/test_end_to_end.py::test_fourth_node_joins_serves_binlogs_and_stops_when_removed[mysql-9]",
    "monitoring/test_cluster_events.py::test_member_failures_and_leader_changes_appear_in_the_event_log",
    "replicas/test_filtered_dumps.py::test_filtered_replica_resumes_after_an_unfilterable_transaction",
    "failover/test_guard.py::test_failover_and_rejoin_complete_although_a_guard_dies_midway",
    "sources/test_host_names.py::test_relay_pulls_from_a_source_by_its_host_name",
    "cluster/test_operator_guarantees.py::test_single_node_relays_binlogs_without_a_config_file",
    "sql/test_pass_through.py::test_cdc_snapshot_gets_the_sources_binlog_position_while_the_relay_lags[modern]",
    "failover/test_promotion.py::test_replica_attached_directly_to_the_source_can_be_promoted[mariadb]",
    "instances/test_seed.py::test_existing_replica_can_be_adopted_and_an_empty_server_seeded[mysql-9]",
    "relay/test_semi_sync.py::test_semi_sync_status_is_shown_for_source_relay_and_replica[mariadb]",
    "failover/test_semi_sync_command.py::test_semi_sync_off_unblocks_the_source_without_relay_credentials",
    "sql/test_sql.py::test_receiver_can_be_configured_started_and_stopped_by_sql",
    "sql/test_percona_and_gh_ost.py::test_gh_ost_heartbeat_tables_are_sent_only_to_filtered_replicas",
    "recovery/test_undo_drills.py::test_undo_reverts_a_bad_transaction_unless_its_rows_changed_later[mariadb]",
    "sql/test_users.py::test_changing_the_listener_user_keeps_the_old_user_until_it_is_dropped",
    "instances/test_verify.py::test_verify_detects_schema_differences_and_records_the_result[mariadb]",
]
"""Tests of the main tasks in the manual."""

CORE = tuple(f"tests/integration/{test}" for tests in (*PROMISES.values(), CHAPTERS) for test in tests)
CORE_FILES = frozenset(Path(__file__).resolve().parents[2] / test.partition("::")[0] for test in CORE)

SLOW = (
    "tests/damage/",
    "tests/failover_search/",
    "tests/wire/",
    "tests/unit/admin/http/test_stored_secrets.py",
    "tests/unit/archive/node/test_dumps.py",
    "tests/unit/archive/node/test_pieces.py",
    "tests/unit/benchmark/",
    "tests/unit/mysql/binlog/test_ingest.py",
    "tests/unit/daemon/tls/test_peer_tls.py",
    "tests/unit/nightly/",
    "tests/unit/cluster/node/test_cluster_of_nodes.py",
    "tests/unit/cluster/node/test_snapshots.py",
    "tests/unit/recover/plan/test_dependents.py",
    "tests/unit/relay/log/test_spans.py",
    "tests/unit/relay/replicas/test_dump_properties.py",
    "tests/unit/relay/replicas/test_large_events.py",
    "tests/unit/relay/replicas/test_relay_of_relay.py",
    "tests/unit/relay/replicas/test_stalled_readers.py",
    "tests/unit/recover/search/test_search.py",
    "tests/unit/relay/source/test_source_put_back.py",
    "tests/unit/relay/sql/test_budget.py",
    "tests/unit/cluster/storage/test_corruption.py",
)
"""The tests that start no process but take the most time, about 40 % of all such tests' time.
The tests of the benchmark and of `.ci/nightly` are here too.
`scripts/test --rest` and `scripts/test --quick` run them.
"""
