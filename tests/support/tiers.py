"""The tests with real processes that `scripts/test` runs; `scripts/test --rest` runs the others.

Each promise and each chapter of the manual has at least one. They may use only the servers of
`scripts/servers --core`. An entry is the beginning of a test's id in tests/integration.
"""

from pathlib import Path

PROMISES = {
    "nothing acknowledged is lost": (
        "test_semi_sync.py::test_what_returned_is_in_the_relay_when_source_and_leader_die[mariadb]",
    ),
    "the source's transactions, once and in order": (
        "test_end_to_end.py::test_leader_killed_under_load[mysql-9]",
    ),
    "no half transaction": (
        "test_half_transactions.py::test_leader_dies_inside_a_transaction[mysql-9-4]",
    ),
    "no silent gap or divergence": (
        "test_source_failover.py::test_a_gap_is_named_accepted_and_told_to_replicas",
    ),
    "OK only on evidence, and advice that works": (
        "test_doctor.py::test_a_password_and_an_applier",
    ),
    "a minority never takes the database down": (
        "test_takeover.py::test_commits_go_on_without_a_new_login[mysql]",
    ),
    "what was stored opens whole": (
        *(
            f"test_stored_directories.py::test_what_was_stored_opens_whole_and_goes_on[{each}]"
            for each in ("083203a-plain", "a126137a-sealed", "53524b8a-mariadb", "a711cab7-sealed")
        ),
        "test_stored_directories.py::test_a_stored_archive_verifies_is_served_and_is_restored",
    ),
}

CHAPTERS = {
    "archive": ("test_archive.py::test_a_directory_and_a_store_that_is_away",),
    "automatic-failover": (
        "test_guard.py::test_a_killed_source_is_replaced_and_rejoined_though_a_guard_dies",
    ),
    "cdc": ("test_pass_through.py::test_a_chunk_is_bracketed_by_the_sources_positions[modern]",),
    "checklist": ("test_doctor.py::test_a_password_and_an_applier",),
    "get-started": ("test_operating.py::test_one_node_without_a_configuration_file",),
    "incident": ("test_semi_sync_command.py::test_a_full_source_is_freed_without_any_credentials",),
    "interfaces": ("test_sql.py::test_receiver_at_a_prompt",),
    "making-replicas": (
        "test_seed.py::test_a_direct_replica_is_added_and_an_empty_server_seeded[mysql-9]",
    ),
    "members": ("test_end_to_end.py::test_fourth_node_joins_serves_and_leaves[mysql-9]",),
    "monitoring": ("test_events.py::test_what_happens_is_told",),
    "promotion": ("test_promotion.py::test_direct_replicas_take_over[mariadb]",),
    "repairing-history": (
        "test_source_failover.py::test_a_gap_is_named_accepted_and_told_to_replicas",
    ),
    "replicas": ("test_filtered_dumps.py::test_a_replica_keeps_its_place_and_gets_past_a_refusal",),
    "security": ("test_users.py::test_a_new_user_of_the_listener_locks_nobody_out",),
    "sources": ("test_semi_sync.py::test_who_acknowledged_what_is_shown_both_ways[mariadb]",),
    "tools": ("test_tools.py::test_only_replicas_get_the_heartbeats_of_their_tables",),
    "undo-and-restore": ("test_undo_drills.py::test_mistakes_are_undone_or_refused[mariadb]",),
    "verify": (
        "test_verify.py::test_tables_and_columns_must_match_and_the_result_is_recorded[mariadb]",
    ),
}

CORE = tuple(
    f"tests/integration/{test}" for tests in (PROMISES | CHAPTERS).values() for test in tests
)
CORE_FILES = frozenset(
    Path(__file__).resolve().parents[2] / test.partition("::")[0] for test in CORE
)
