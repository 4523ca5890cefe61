"""What `--only` refuses, because the server's GTID set would hide it."""

import pytest

from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.foreign_keys import parse_foreign_keys
from kingbus.mysql.servers.replica_status import ReplicaStatus, ReplicationThreadError
from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text
from kingbus.recover.plan.roll_forward import parse_single_gtid
from kingbus.recover.run import selection
from kingbus.recover.run.target_status import RestoredServerError
from kingbus.relay.filtering.packet_buffer import TableListMustChangeError, UnfilterableTransactionError
from kingbus.relay.replicas.dump.filtered_output import build_unfilterable_error

BACKUP, LATER = GtidSet.parse("0-1-4"), GtidSet.parse("0-1-9")
RECORD = {"only": ["a.*", "b.t"], "since": "0-1-4"}


@pytest.mark.parametrize("only", [[], ["a.*"], ["a.*", "b.*"]])
def test_resumed_partial_recovery_requires_the_same_table_selection(only: list[str]) -> None:
    with pytest.raises(RestoredServerError, match="has got only"):
        selection.filter_start_gtids(RECORD, only, LATER, reseeded="")


@pytest.mark.parametrize(
    ("survey", "names", "caution"),
    [
        ({"later_names": {"a.t": "a.old", "a.new": "a.t"}}, ["t"], "today's a.t was a.new"),
        ({}, [], "No table matches --only a.t"),
        ({"names_doubt": "the log cannot be read"}, ["t"], "because the log cannot be read"),
        ({"later_names": {"a.old": "a.t"}}, ["old"], ""),
    ],
)
def test_recovery_warns_about_tables_that_may_be_a_selected_table_after_a_rename(
    survey: dict, names: list[str], caution: str
) -> None:
    tables = [QualifiedTableName("a", name) for name in names]
    found = selection.list_table_name_warnings(TablePatterns.parse("a.t"), survey | {"ignores_case": False}, tables)
    assert [caution in each for each in found] == ([True] if caution else []), found


def test_recovery_table_selection_can_change_until_the_first_transaction_is_applied() -> None:
    assert selection.filter_start_gtids(RECORD, ["c.*"], BACKUP, reseeded="") == BACKUP
    assert selection.filter_start_gtids(RECORD, ["b.t", "a.*"], LATER, reseeded="") == BACKUP


@pytest.mark.parametrize(
    ("only", "rule", "hint"),
    [
        ("a.*", "SET NULL", "--only 'a.*,b.`p q`'"),
        ("a.*", "", "all privileges"),
        ("a.*", "RESTRICT", "ALTER TABLE `a`.`c` DROP FOREIGN KEY `k`"),
        ("b.*", "CASCADE", "DROP FOREIGN KEY"),
    ],
)
def test_foreign_keys_between_selected_and_unselected_tables_are_refused(only: str, rule: str, hint: str) -> None:
    rules = [("a", "c", "k", "NO ACTION", rule)] if rule else []
    keys = parse_foreign_keys([("a", "c", "k", "b", "p q", 1, "p", "id")], rules)
    selection.reject_foreign_keys_across_filter(TablePatterns.parse("a.*,b.*"), keys)
    with pytest.raises(RestoredServerError) as refused:
        selection.reject_foreign_keys_across_filter(TablePatterns.parse(only), keys)
    assert hint in refused.value.hint


def test_recovery_finds_all_tables_required_through_foreign_keys_in_one_pass() -> None:
    ties = ("items", "orders", "CASCADE"), ("orders", "users", "SET NULL")
    ties += ("users", "towns", "RESTRICT"), ("bills", "orders", "RESTRICT"), ("x", "y", "CASCADE")
    keys = parse_foreign_keys(
        [("a", child, "k", "a", parent, 1, "p", "id") for child, parent, _ in ties],
        [("a", child, "k", "NO ACTION", rule) for child, _, rule in ties],
    )
    tables, items = {QualifiedTableName("a", name) for tie in ties for name in tie[:2]}, "a.items"
    patterns = TablePatterns.parse(items)
    more = selection.list_related_table_patterns(patterns, keys, tables)
    assert more == ["a.bills", "a.orders", "a.towns", "a.users"]
    selection.reject_foreign_keys_across_filter(TablePatterns.from_patterns([items, *more]), keys)
    with pytest.raises(RestoredServerError) as refused:
        selection.reject_foreign_keys_across_filter(patterns, keys, more)
    assert refused.value.hint.endswith(",".join([items, *more]))
    assert (
        selection.list_related_table_patterns(patterns, keys, tables - {QualifiedTableName("a", "towns")}) == more[1::2]
    )


def test_transaction_adding_a_cascading_foreign_key_cannot_be_skipped() -> None:
    survey = {"unfilterable": [{"gtid": "0-1-5", "reason": "", "is_lasting": True}]}
    with pytest.raises(RestoredServerError):
        selection.require_transactions_filterable(survey, BACKUP, parse_single_gtid("0-1-5"))


@pytest.mark.parametrize("kind", [UnfilterableTransactionError, TableListMustChangeError])
def test_a_dump_ended_by_an_unfilterable_transaction_is_reported_with_a_hint(
    kind: type[UnfilterableTransactionError],
) -> None:
    error = build_unfilterable_error(kind("why"), (b"\x11" * 16, "", 7), "f", 4, by_gtid=True)
    with pytest.raises(RestoredServerError, match=":7 cannot be filtered by --only: why") as refused:
        selection.raise_on_filter_or_missing_table(
            ReplicaStatus(receive_error=ReplicationThreadError(1236, error.message)), is_filtered=True
        )
    assert ("--without" in refused.value.hint) is (kind is UnfilterableTransactionError)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("CREATE ALGORITHM=MERGE DEFINER=`event`@`%` SQL SECURITY DEFINER VIEW v AS", "view a.v"),
        ("DROP TRIGGER IF EXISTS b.t", "trigger b.t"),
        ("CREATE TABLE event (view INT)", None),
    ],
)
def test_the_type_and_name_of_a_stored_program_are_read_from_its_ddl(text: str, named: str | None) -> None:
    found = parse_statement_text(text, "a")
    name = found.defined_object_name
    assert (name and f"{found.object_kind.lower()} {name.schema_name}.{name.table}") == named


def test_hint_for_skipping_transactions_lists_only_gtids_refused_for_the_same_reason() -> None:
    reasons = {"0-1-5": "a statement", "0-1-6": "a rename", "0-1-7": "a statement"}
    found = [{"gtid": gtid, "reason": why, "is_lasting": False} for gtid, why in reasons.items()]
    survey = {"unfilterable": found, "definitions": {}}
    with pytest.raises(RestoredServerError, match="a statement") as refused:
        selection.require_transactions_filterable(survey, BACKUP, GtidSet())
    assert "--without 0-1-5,0-1-7." in refused.value.hint
    _, second = selection.list_skipped_change_warnings(survey, LATER, GtidSet())
    assert second.endswith("a rename")


def test_recovery_suggests_removing_an_exclusion_instead_of_adding_the_excluded_table() -> None:
    patterns, tables = (
        TablePatterns.parse("a.*,!a.p*,!a.x"),
        [QualifiedTableName("a", "c"), QualifiedTableName("a", "p")],
    )
    keys = parse_foreign_keys([("a", "c", "k", "a", "p", 1, "p", "id")], [("a", "c", "k", "", "CASCADE")])
    survey = {
        "ignores_case": False,
        "unseen": [],
        "parents": {"a.p": True},
        "other_names": [{"table": "a.p", "gtid": "0-1-5", "is_created": True}],
    }
    assert not selection.list_related_table_patterns(patterns, keys, tables)
    assert not selection.parent_tables_of_future_foreign_keys(patterns, survey, tables)
    assert not selection.list_names_to_add_to_filter(patterns, survey, tables)
    with pytest.raises(RestoredServerError) as for_key:
        selection.reject_foreign_keys_across_filter(patterns, keys)
    with pytest.raises(RestoredServerError) as for_rename:
        selection.check_renames_within_filter(patterns, survey, GtidSet(), again="")
    for refused in for_key, for_rename:
        assert refused.value.hint.endswith("--only 'a.*,!a.x,a.p'")
    (warning,) = selection.warn_of_unused_exclusions(patterns, tables)
    assert warning.startswith("--only !a.x excludes no table")
    with pytest.raises(RestoredServerError, match=r"--only has !a\.P, but"):
        selection.require_each_pattern_matches_table(TablePatterns.parse("a.*,!a.P"), survey, tables)


def test_recovery_does_not_require_a_parent_table_excluded_in_different_letter_case() -> None:
    keys = parse_foreign_keys([("a", "c", "k", "a", "p", 1, "p", "id")], [("a", "c", "k", "", "CASCADE")])
    tables = [QualifiedTableName("a", "c"), QualifiedTableName("a", "p")]
    assert not selection.list_related_table_patterns(TablePatterns.parse("a.*,!a.P"), keys, tables)


def test_later_recovery_run_does_not_inherit_earlier_table_exclusions() -> None:
    record = {"only": ["a.*", "!a.x", "b.t"], "since": "0-1-4"}
    assert selection.patterns_added_by_earlier_run(record, ["!a.x", "a.*"], LATER) == ["b.t"]
    assert selection.patterns_added_by_earlier_run(record, ["a.*"], LATER) == []
