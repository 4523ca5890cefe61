"""One table of changes of primary, on which a relay decides the same with GTIDs and without."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any
from uuid import UUID

import pytest

from kingbus.admin.channels.source_switch import describe_earlier_waiver, leaves_checks_to_receiver
from kingbus.base.pb.command_pb2 import ReceiverSession, RetiredServer, SourceChoice, SourceConfig
from kingbus.mysql.binlog.event_types import EventType
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.protocol.providers import Provider
from kingbus.mysql.rows.table_maps import TableMapColumn
from kingbus.relay.source.choice.anonymous_part import AnonymousPart
from kingbus.relay.source.choice.codes import SourceDecisionCode
from kingbus.relay.source.choice.columns import ColumnDifference, select_unexplained
from kingbus.relay.source.choice.content import ComparableTransactionPrefix, TransactionChange
from kingbus.relay.source.choice.copies import find_copy_to_record, select_table_beyond
from kingbus.relay.source.choice.decision import SourceDecision, decide_source_action
from kingbus.relay.source.choice.differences import find_accepted_gtids_to_relay
from kingbus.relay.source.choice.inputs import (
    CandidateServerReport,
    HistoryComparison,
    OldSourceReport,
    RelaySourceState,
    SourceDecisionContext,
)
from kingbus.relay.source.choice.inquiry import ServerExamination
from kingbus.relay.source.choice.own_transactions import CHANGES_MAX, LaterDdl, OwnTransactions, OwnTransactionSorter
from kingbus.relay.source.choice.place.verdict import Outcome
from kingbus.relay.source.choice.records import derive_source_choice
from kingbus.relay.source.choice.unshared import find_gtids_never_to_arrive, find_gtids_to_waive
from tests.support.binlog.transactions import between_begin_and_commit, gtid, rows_of, statement
from tests.support.printed_commands import assert_complete, commands_in
from tests.support.source.place_logs import BLUE, EPOCH, GREEN, Log, Written, search
from tests.support.source.server_info import source_info

A, B = (str(UUID(int=number)) for number in (0xA, 0xB))
MOVED = SourceDecisionContext(health="doubtful")
BEAT, ROW = Written(0, table="mysql.rds_heartbeat2"), Written(0)
FLUSH, ANALYZE, OPTIMIZE, ALTER, PROVIDERS_DDL, ANALYZED_UPDATE = (
    Written(0, statement=text)
    for text in (
        "FLUSH PRIVILEGES",
        "ANALYZE TABLE shop.orders",
        "OPTIMIZE TABLE shop.orders",
        "ALTER TABLE shop.orders ADD c INT",
        "CREATE TABLE mysql.rds_new (id INT)",
        "ANALYZE UPDATE shop.orders SET c = 1",
    )
)
INT = TableMapColumn(type=3, type_metadata=0, name="@1")
WIDER = {"shop.orders": ColumnDifference("2 columns instead of 1", [INT], [INT, INT])}
WIDER_TEXT = "shop.orders (2 columns instead of 1)"
SITUATIONS = {
    # What green wrote before it took over, what blue wrote afterwards, and whether the relay goes on by itself.
    "nothing": ([], [], True),
    "heartbeats at green": ([BEAT, BEAT], [], True),
    "maintenance at green": ([FLUSH, ANALYZE, OPTIMIZE], [], True),
    "a provider's table at green": ([PROVIDERS_DDL], [], True),
    "heartbeats at blue": ([], [BEAT, BEAT], True),
    "maintenance at blue": ([], [FLUSH, ANALYZE, OPTIMIZE], True),
    "both at both": ([BEAT, FLUSH], [ANALYZE, BEAT], True),
    "a column at green": ([BEAT, ALTER, BEAT], [], False),
    "a row at green": ([ROW], [BEAT], False),
    "an account at green": ([Written(0, table="mysql.user")], [], False),
    "an analyzed update at green": ([ANALYZED_UPDATE], [], False),
    "a row at blue": ([], [BEAT, ROW, BEAT], False),
    "a column at blue": ([BEAT], [ALTER], False),
    "a heartbeat of the application at blue": ([], [Written(0, table="shop.heartbeat")], False),
}


def numbers(uuid: str, first: int, last: int) -> GtidSet:
    return GtidSet.parse(f"{uuid}:{first}-{last}" if first <= last else "")


def sort(
    uuid: str,
    first: int,
    written: Sequence[Written],
    differences: dict[str, ColumnDifference] | None = None,
    provider: Provider | None = Provider.RDS,
) -> OwnTransactions:
    sorter, gtids = (
        OwnTransactionSorter(has_holes=False, providers=[provider]),
        numbers(uuid, first, first + len(written) - 1),
    )
    sorter.seek_ddl_for(differences or {})
    for number, each in enumerate(written, first):
        if sorter.is_full:
            break
        events = [statement(each.statement)] if each.statement else between_begin_and_commit(*rows_of(each.table))
        for part in (gtid(uuid, number), *events):
            sorter.take(part, gtids)
    return sorter.result(gtids)


def relay(last: int = 5, **more: Any) -> RelaySourceState:
    known = RelaySourceState(
        config=SourceConfig(addresses=["a:1"]),
        choice=SourceChoice(address="a:1", server_uuid=A, reason="named"),
        source=ReceiverSession(source_uuid=A),
        executed=numbers(A, 1, last),
        required_gtids=numbers(A, 1, last),
        is_empty=False,
    )
    return replace(known, **more)


def green(own: int = 0, **more: Any) -> CandidateServerReport:
    info = source_info(address="a:1", server_uuid=B, gtid_executed=numbers(A, 1, 5).union(numbers(B, 1, own)))
    proof = HistoryComparison(errant=numbers(B, 1, own))
    return CandidateServerReport(
        address="a:1", info=replace(info, **{"replication": "none", "gtid_purged": GtidSet()} | more), proof=proof
    )


def list_failovers(advice: str) -> list[str]:
    return [each for each in commands_in(advice) if each.startswith("kingbus source failover")]


def goes_on_with_gtids(early: Sequence[Written], late: Sequence[Written]) -> bool:
    known, report = relay(5 + len(late), own_transactions=sort(B, 1, early)), green(len(early))
    lacked = find_gtids_never_to_arrive(known, report, MOVED, decide_source_action(known, report, MOVED))
    if sort(A, 6, late).harmless.contains(lacked):
        known = replace(known, required_gtids=known.required_gtids.subtract(lacked))
    return decide_source_action(known, report, MOVED).allows_replication


def goes_on_without_gtids(early: Sequence[Written], late: Sequence[Written]) -> bool:
    shared = [Written(1000 + 300 * number) for number in range(5)]
    own = [replace(each, tick=1001 + number, origin=GREEN) for number, each in enumerate(early)]
    blue = Log(BLUE, [*shared, *(replace(each, tick=5000 + number) for number, each in enumerate(late))])
    server = Log(GREEN, [shared[0], *own, *shared[1:], Written(9000, GREEN)], created=EPOCH - 100)
    return search(blue, server).outcome is Outcome.FOUND


@pytest.mark.parametrize("name", SITUATIONS)
def test_both_modes_decide_the_same(name: str) -> None:
    early, late, goes_on = SITUATIONS[name]
    assert (goes_on_with_gtids(early, late), goes_on_without_gtids(early, late)) == (goes_on, goes_on)


@pytest.mark.parametrize("provider", [None, *Provider])
@pytest.mark.parametrize("table", ["rds_heartbeat2", "heartbeat"])
def test_a_providers_table_is_bookkeeping_only_at_its_servers(table: str, provider: Provider | None) -> None:
    is_harmless = provider in ({Provider.CLOUD_SQL} if table == "heartbeat" else {Provider.RDS, Provider.AURORA})
    beat, first, last = Written(2000, GREEN, table=f"mysql.{table}"), Written(1000), Written(3000)
    assert bool(sort(B, 1, [beat], provider=provider).harmless) == is_harmless
    for blue, own in (([first, last], [beat]), ([first, last, replace(beat, tick=4000, origin=BLUE)], [])):
        verdict = search(Log(BLUE, blue), Log(GREEN, [first, *own, last], created=EPOCH - 100), provider=provider)
        assert (verdict.outcome is Outcome.FOUND) == is_harmless


def sql(text: str) -> Written:
    return Written(0, statement=text)


def alter(clauses: str) -> Written:
    return sql(f"ALTER TABLE shop.orders {clauses}")


SWAP = sql("RENAME TABLE shop.orders TO shop._old, shop._new TO shop.orders")
INDEX, CHARSET = sql("CREATE INDEX i ON shop.orders (c)"), sql("ALTER DATABASE shop CHARSET utf8mb4")
UPDATE, DELETE = Written(0, rows=EventType.UPDATE_ROWS), Written(0, rows=EventType.DELETE_ROWS)
TRUNCATE, NOTE = sql("TRUNCATE shop.orders"), replace(UPDATE, table="shop.notes")
STATEMENT, KEY = sql("INSERT INTO shop.orders (id) VALUES (1)"), "ADD FOREIGN KEY (a) REFERENCES notes (id)"
TRIGGER = sql("CREATE TRIGGER shop.t BEFORE INSERT ON shop.orders FOR EACH ROW SET NEW.b = 1")
NO_ADDITIONS = [
    *(ROW, UPDATE, DELETE, TRUNCATE, SWAP, CHARSET, TRIGGER, STATEMENT),
    *map(sql, ("SELECT shop.f()", "CREATE USER u", "CREATE TABLE shop.n (id INT)", "DROP TRIGGER shop.t")),
    *map(sql, ("CREATE UNIQUE INDEX i ON shop.orders (c)", "DROP INDEX j ON shop.orders")),
    *map(alter, ("MODIFY id BIGINT", "DROP b", "ADD c INT, DROP b", "DROP FOREIGN KEY f", KEY, "ADD UNIQUE (a)")),
    *map(alter, ("ADD z INT FIRST", "ADD z INT AFTER a", "ADD n SERIAL", "ADD z INT UNIQUE", "ADD z INT AS (a * 2)")),
    *map(alter, ("ADD z INT DEFAULT (a * 2)", "ADD z DATETIME DEFAULT NOW()", "ADD z TIMESTAMP", "CHARSET latin1")),
    *map(alter, ("ADD z DATETIME NULL ON UPDATE NOW()", "ADD (y INT, z DATETIME ON UPDATE NOW())")),
    *map(alter, ("ADD z INT, ALTER z SET DEFAULT 1", "ADD z INT, RENAME TO shop.n", "ADD z INT CHECK (z > a)")),
    *map(alter, ("ADD z INT PARTITION BY KEY (id)", "ADD PARTITION PARTITIONS 2", "ADD SYSTEM VERSIONING")),
]
ADDITIONS = [
    *(ALTER, INDEX, alter("ADD INDEX i (a, b), ALGORITHM=INPLACE, LOCK=NONE"), alter("ADD z TIMESTAMP NULL")),
    alter("ADD COLUMN y DECIMAL(5, 2) NOT NULL DEFAULT 0, ADD z CHAR(9) DEFAULT 'é' COMMENT 'on update', ADD KEY (y)"),
]
LATER_DDL = [
    *(ALTER, INDEX, SWAP, TRUNCATE, TRIGGER, sql("CREATE TABLE shop.next LIKE shop.orders")),
    *(sql("CREATE TABLE other.n SELECT * FROM shop.orders"), sql("CREATE VIEW shop.v AS SELECT * FROM shop.orders")),
    replace(ROW, table="shop.next", creation="CREATE TABLE `next` (id INT) START TRANSACTION"),
    *map(sql, ("INSERT INTO shop.o2 SELECT * FROM shop.orders", "/* app */ replace into shop.o2 table shop.orders")),
    *map(sql, ("UPDATE shop.orders NATURAL JOIN shop.o2 SET a = 1", "DELETE FROM shop.orders LIMIT 1")),
    *map(sql, ("SELECT shop.f()", "INSERT INTO shop.o2 VALUES (shop.now ())", "UPDATE shop.o2 SET a = `f`(1)")),
    sql("INSERT INTO shop.o2 VALUES (1), ((SELECT COUNT(*) FROM shop.orders NATURAL JOIN shop.n))"),
    replace(ROW, creation="INSERT INTO shop.o2 SELECT * FROM shop.orders"),
]
LATER_WRITES = [ROW, UPDATE, replace(DELETE, is_compressed=True), STATEMENT, ANALYZE, PROVIDERS_DDL, sql("DROP USER u")]
LATER_WRITES += [
    *map(sql, ("UPDATE shop.orders SET a = NOW() WHERE id IN (1, 2)", "DELETE FROM shop.orders", "SAVEPOINT a")),
    sql("INSERT IGNORE shop.orders (`limit`) VALUES ('select * from f(x)') ON DUPLICATE KEY UPDATE a = VALUES(a)"),
    sql("INSERT INTO mysql.rds_history SELECT 1"),
]


def list_first_verbs(early: Sequence[Written], later: Sequence[Written], batch_bytes: int = 1 << 20) -> list[str]:
    """Return what each mode offers first. Blue has also run DDL before green's changes, and after the relay's end."""
    own = [replace(each, tick=2000 + number, origin=GREEN) for number, each in enumerate(early)]
    served = [replace(each, tick=3000 + number) for number, each in enumerate([*later, BEAT])]
    first = replace(INDEX, tick=1000)
    written = [first, *own, *served, replace(TRUNCATE, tick=4000)]
    verdict = search(Log(BLUE, [first, *served]), Log(GREEN, written, created=EPOCH - 100), batch_bytes=batch_bytes)
    parts = (part for _, parts in Log(GREEN, served, has_gtids=True).iter_split(batch_bytes) for part in parts)
    ddl = next((text for part in parts for _, text in part.iter_dependent(part.starts > 0)), "")
    known = relay(own_transactions=replace(sort(B, 1, early), later_ddl=LaterDdl(ddl)))
    both = verdict.advice, decide_source_action(known, green(len(early)), MOVED).advice
    for advice in both:
        assert_complete(advice)
    return ["relay" if "--accept-errant" in (it := commands_in(each)[0]) else it.split()[2] for each in both]


@pytest.mark.parametrize("change", NO_ADDITIONS, ids=str)
def test_both_modes_offer_a_gap_first_for_anything_but_additions(change: Written) -> None:
    for early in ([change], [ALTER, change], [change, INDEX]):
        assert list_first_verbs(early, [ROW]) == ["accept-gap"] * 2


@pytest.mark.parametrize("batch_bytes", [100, 1 << 20])
def test_both_modes_offer_to_relay_additions_first_unless_the_old_source_has_run_ddl(batch_bytes: int) -> None:
    for early in (*([each] for each in ADDITIONS), [BEAT, *ADDITIONS, FLUSH], [INDEX] * (CHANGES_MAX + 5)):
        assert list_first_verbs(early, LATER_WRITES, batch_bytes) == ["relay"] * 2, early
    for ddl in LATER_DDL:
        assert list_first_verbs([ALTER], [ROW, ddl, ROW], batch_bytes) == ["accept-gap"] * 2, ddl


@pytest.mark.parametrize("later", [None, LaterDdl(unread_from="log.000002:4")])
def test_addition_is_not_proven_until_the_later_log_is_read(later: LaterDdl | None) -> None:
    own = replace(sort(B, 1, [ALTER]), later_ddl=later)
    refused = decide_source_action(relay(own_transactions=own), green(1), MOVED)
    assert commands_in(refused.advice)[0] == f"kingbus source accept-gap {B}:1"
    assert refused.advice.startswith("They may need no gap, so first wait") == (later is not None)


def named(name: str) -> TableMapColumn:
    return replace(INT, name=name, has_logged_name=True)


@pytest.mark.parametrize("names", [("id", "e", "z"), ("id", "z", "e"), ()])
def test_only_table_maps_show_that_a_column_with_after_is_the_last(names: tuple[str, ...]) -> None:
    columns = {"shop.orders": ColumnDifference("other", [named("id"), named("e")], [*map(named, names)] or [INT] * 3)}
    report = replace(green(1), proof=HistoryComparison(errant=numbers(B, 1, 1), other_columns=columns))
    own = replace(sort(B, 1, [alter("ADD z INT AFTER e")]), later_ddl=LaterDdl())
    first = commands_in(decide_source_action(relay(own_transactions=own), report, MOVED).advice)[0]
    assert ("--accept-errant" in first) == (names == ("id", "e", "z"))


@pytest.mark.parametrize("last", [ALTER, ROW])
def test_ddl_for_other_columns_is_sought_among_any_number_of_changes(last: Written) -> None:
    written = [*[sql("ALTER TABLE shop.notes ADD c INT"), ROW] * CHANGES_MAX, last, ROW]
    own, errant = sort(B, 1, written, WIDER), numbers(B, 1, len(written))
    assert bool(select_unexplained(WIDER, own.redefinitions)) == own.has_read(errant) == (last is ROW)
    report = replace(green(len(written)), proof=HistoryComparison(errant=errant, other_columns=WIDER))
    first = list_failovers(decide_source_action(relay(own_transactions=own), report, MOVED).advice)[0]
    assert first.endswith(f"--accept-errant {errant}" + " --accept-unproven" * (last is ROW))


@pytest.mark.parametrize(
    "server", [{"replication": "running"}, {"replication": "stopped", "read_only": True}, {"waived_gtids": GtidSet()}]
)
def test_server_that_may_still_get_the_last_transactions_is_waited_for(server: dict[str, Any]) -> None:
    known, report, context = relay(6), green(**server), SourceDecisionContext(is_failover=True)
    assert not find_gtids_never_to_arrive(known, report, context, decide_source_action(known, report, context))


def test_harmless_transactions_stay_given_up_at_a_later_source_that_has_them() -> None:
    late, moved = (
        numbers(A, 6, 6),
        SourceDecision(action="change", code=decide_source_action(relay(), green(), MOVED).code),
    )
    first = derive_source_choice(relay(6, harmless_missing_gtids=late), green(), moved)
    second = derive_source_choice(relay(6, choice=first), green(gtid_executed=numbers(A, 1, 6)), moved)
    assert first.given_up == first.harmless == second.given_up == late.encode()


def decide_on_former(own: OwnTransactions, *, purged: int = 0, recorded: int = 0, file: str = "") -> SourceDecision:
    retired = RetiredServer(address="b:1", server_uuid=B, harmless=numbers(B, 1, recorded).encode())
    choice = SourceChoice(address="a:1", server_uuid=A, reason="failover", retired=[retired])
    report = replace(green(2, address="b:1", gtid_purged=numbers(B, 1, purged)), address="b:1", proof=None)
    known = relay(choice=choice, own_transactions=own, newest_file_name=file)
    return decide_source_action(known, report, SourceDecisionContext())


def test_former_source_is_a_second_writer_unless_all_its_transactions_are_known_to_be_harmless() -> None:
    assert decide_on_former(sort(B, 1, [BEAT, FLUSH])).code == "retired"
    assert decide_on_former(OwnTransactions(), purged=2, recorded=2).code == "retired"
    assert f"{B}:2 (rows of shop.orders)" in decide_on_former(sort(B, 1, [BEAT, ROW])).text
    assert "unknown" in decide_on_former(sort(B, 2, [BEAT]), purged=1).text
    # A server that was reset may have other transactions under the recorded GTIDs.
    assert decide_on_former(OwnTransactions(), recorded=2).code == "second-writer"


def test_managed_second_writer_gets_no_advice_that_needs_withheld_privileges() -> None:
    advice = decide_on_former(sort(B, 1, [BEAT, ROW]), file="mysql-bin-changelog.000003").advice
    assert commands_in(advice) == ["kingbus source forget b:1"]


def test_managed_server_that_lacks_transactions_is_not_told_to_replicate_from_the_relay() -> None:
    def advise(file: str) -> str:
        return decide_source_action(relay(6, newest_file_name=file), green(), MOVED).advice

    assert "replica sql" in advise("binlog.000003")
    assert commands_in(advise("mysql-bin-changelog.000003")) == [f"kingbus source give-up {A}:6"]


def test_server_that_has_written_instead_of_the_relays_last_transactions_is_offered_a_gap_first() -> None:
    known, report = relay(6, newest_file_name="mysql-bin-changelog.000003"), replace(green(2), proof=None)
    first, *_, last = commands_in(decide_source_action(known, report, MOVED).advice)
    assert (first, last) == (f"kingbus source accept-gap {B}:1-2", f"kingbus source give-up {A}:6")


def test_possible_copy_is_a_gap_first_and_no_set_is_offered_to_be_left_out() -> None:
    report = replace(green(2), proof=HistoryComparison(copy=numbers(B, 1, 2)))
    advice = decide_source_action(relay(), report, MOVED).advice
    assert commands_in(advice)[0] == f"kingbus source accept-gap {B}:1-2"
    assert list_failovers(advice)[0] == "kingbus source failover --to a:1 --leave-out SET"


@pytest.mark.parametrize(("named", "is_allowed"), [(f"{B}:1-2", True), (f"{B}:1-3", False), (f"{A}:6", False)])
def test_only_errant_transactions_can_be_left_out(named: str, is_allowed: bool) -> None:
    gtids = GtidSet.parse(named)
    known = relay(accepted_errant_gtids=gtids, newly_accepted_gtids=gtids, left_out_gtids=gtids)
    report = replace(green(gtid_executed=GtidSet.parse(f"{A}:1-6,{B}:1-2")), proof=HistoryComparison())
    assert decide_source_action(known, report, SourceDecisionContext(is_failover=True)).allows_replication == is_allowed
    assert report.info is not None and find_gtids_to_waive(known, report.info) == gtids


def accepting(gtids: GtidSet, **more: Any) -> RelaySourceState:
    return relay(accepted_errant_gtids=gtids, newly_accepted_gtids=gtids, **more)


def test_only_accepted_ddl_that_readers_get_explains_other_columns() -> None:
    info = green(4, gtid_purged=numbers(B, 1, 1)).info
    assert info is not None
    known = accepting(numbers(B, 1, 3), left_out_gtids=numbers(B, 2, 2))
    assert find_accepted_gtids_to_relay(known, info) == numbers(B, 3, 3)
    unrelated = [BEAT, ROW, OPTIMIZE, Written(0, statement="ALTER TABLE shop.notes ADD c INT")]
    unrelated.append(Written(0, statement="CREATE INDEX i ON shop.orders (id)"))
    for written, left in ((unrelated, WIDER), ([*unrelated, ALTER], {})):
        assert select_unexplained(WIDER, sort(B, 1, written).redefinitions) == left


def test_receiver_decides_what_a_planned_failover_had_no_time_for() -> None:
    planned = SourceDecisionContext(is_failover=True, is_switch_by_hand=True, is_planned=True)
    known, report = relay(), replace(green(0), proof=None)

    def is_left(context: SourceDecisionContext, address: str = "b:1") -> bool:
        named = replace(report, address=address)
        decision = decide_source_action(known, named, context)
        examined = ServerExamination(relay_source_state=known, report=named, source_decision=decision)
        return leaves_checks_to_receiver(examined, context)

    assert is_left(planned)
    assert not is_left(replace(planned, is_planned=False)), "an outage"
    assert not is_left(SourceDecisionContext(is_failover=True), "a:1"), "a promotion"
    assert not is_left(replace(planned, accepts_unverified_history=True))
    for is_unchecked in False, True:
        choice = derive_source_choice(known, report, SourceDecision(action="change", code=SourceDecisionCode.FAILOVER))
        choice.is_unchecked = is_unchecked
        for part, columns in (
            (AnonymousPart(), WIDER),
            (AnonymousPart(unread_from="its start"), {}),
            (AnonymousPart(changes=("rows of shop.t",), has_anonymous_changes=True), {}),
        ):
            recorded = replace(known, choice=choice, anonymous_part=part)
            compared = replace(report, proof=HistoryComparison(other_columns=columns))
            assert decide_source_action(recorded, compared, MOVED).allows_replication != is_unchecked
            pulled = replace(recorded, source=ReceiverSession(source_uuid=B))
            assert decide_source_action(pulled, compared, MOVED).allows_replication


@pytest.mark.parametrize("is_planned", [False, True])
def test_anonymous_changes_hold_up_no_failover_in_an_outage(is_planned: bool) -> None:
    known = replace(relay(), anonymous_part=AnonymousPart(changes=("CREATE USER",), has_anonymous_changes=True))
    report = replace(green(0), address="b:1", proof=HistoryComparison())
    context = SourceDecisionContext(is_failover=True, is_switch_by_hand=True, is_planned=is_planned)
    assert decide_source_action(known, report, context).allows_replication != is_planned


def test_advice_for_other_columns_keeps_the_earlier_options() -> None:
    known = accepting(numbers(B, 1, 3), left_out_gtids=numbers(B, 3, 3))
    report = green(3, gtid_purged=numbers(A, 1, 2).union(numbers(B, 1, 2)))
    context = SourceDecisionContext(is_failover=True, accepts_loss=True)
    proof = HistoryComparison(other_columns=WIDER)
    refused = decide_source_action(known, replace(report, proof=proof), context)
    assert (refused.action, WIDER_TEXT in refused.text) == ("stop", True)
    options = f"--accept-errant {B}:1-2 --leave-out {B}:3 --accept-loss --accept-unproven"
    gap, _, last = commands_in(refused.advice)
    assert gap.startswith("kingbus source accept-gap ") and gap.endswith(":1-3")
    assert last == f"kingbus source failover --to a:1 {options}"
    advised = replace(context, accepts_unverified_history=True)
    assert decide_source_action(known, replace(report, proof=None), advised).action == "change"


@pytest.mark.parametrize("purged_of_blue", [0, 5])
def test_purged_transactions_are_refused_with_all_that_would_be_refused_next(purged_of_blue: int) -> None:
    purged = numbers(B, 1, 2)
    report = replace(green(3, gtid_purged=purged.union(numbers(A, 1, purged_of_blue))), proof=None)
    assert decide_source_action(relay(), report, MOVED).compares_without == purged
    failover = "kingbus source failover --to a:1"
    for written, columns, commands in (
        (BEAT, {}, [f"--accept-errant {purged}"]),
        (BEAT, WIDER, [f"--accept-errant {purged} --accept-unproven"]),
        (ROW, {}, [f"--accept-errant {B}:1-3", f"--accept-errant {purged} --leave-out {B}:3"]),
        (
            ROW,
            WIDER,
            [
                f"--accept-errant {B}:1-3 --accept-unproven",
                f"--accept-errant {purged} --leave-out {B}:3 --accept-unproven",
            ],
        ),
    ):
        compared = replace(report, proof=HistoryComparison(errant=numbers(B, 3, 3), other_columns=columns))
        assert decide_source_action(relay(), compared, MOVED).errant == numbers(B, 3, 3), "it is read first"
        refused = decide_source_action(relay(own_transactions=sort(B, 3, [written])), compared, MOVED)
        assert (refused.action, refused.awaits_comparison) == ("stop", False)
        assert (WIDER_TEXT in refused.text) == ("read the schema anew" in refused.advice) == bool(columns)
        advised = [each for each in commands_in(refused.advice) if each.startswith(failover)]
        assert advised == [f"{failover} {each}" for each in commands]
        assert commands_in(refused.advice)[0] == f"kingbus source accept-gap {B}:1-{2 if written is BEAT else 3}"


def test_only_the_offer_to_leave_out_ddl_accepts_its_columns() -> None:
    report = replace(green(1), proof=HistoryComparison(errant=numbers(B, 1, 1), other_columns=WIDER))
    refused = decide_source_action(relay(own_transactions=sort(B, 1, [ALTER])), report, MOVED)
    options = [each.partition("a:1 ")[2] for each in list_failovers(refused.advice)]
    assert options == [f"--accept-errant {B}:1", f"--leave-out {B}:1 --accept-unproven"]
    assert "Before you leave them out" in refused.advice
    unread = decide_source_action(relay(), report, MOVED)
    assert commands_in(unread.advice) == commands_in(refused.advice)


@pytest.mark.parametrize("is_read_only", [False, True])
def test_advice_to_accept_a_loss_keeps_the_earlier_options(is_read_only: bool) -> None:
    known = accepting(numbers(B, 1, 3), left_out_gtids=numbers(B, 3, 3))
    blue = source_info(address="a:1", server_uuid=A, gtid_executed=numbers(A, 1, 6), read_only=is_read_only)
    former = OldSourceReport(address="a:1", info=blue)
    context = SourceDecisionContext(is_failover=True, accepts_unverified_history=True, former=former)
    refused = decide_source_action(known, replace(green(3), address="b:1", proof=None), context)
    given = f"--accept-errant {B}:1-2 --leave-out {B}:3"
    assert refused.advice.endswith(f"kingbus source failover --to b:1 {given} --accept-loss --accept-unproven")
    assert f"{given} --accept-unproven" in refused.advice, "the command that loses nothing"


def test_heartbeats_are_read_and_waived_without_a_comparison() -> None:
    report = replace(green(3), proof=None)
    context = SourceDecisionContext(is_failover=True, accepts_unverified_history=True)
    assert decide_source_action(relay(), report, context).errant == numbers(B, 1, 3)
    known = relay(own_transactions=sort(B, 1, [BEAT, BEAT, ROW]))
    assert decide_source_action(known, report, context).action == "change"
    assert report.info is not None and find_gtids_to_waive(known, report.info) == numbers(B, 1, 2)


def test_accepting_what_was_left_out_before_says_that_it_is_not_relayed() -> None:
    gtids, info = numbers(B, 1, 2), green(2).info
    assert info is not None
    (note,) = describe_earlier_waiver(accepting(gtids), info, numbers(B, 2, 2))
    assert f"not relayed despite --accept-errant: {B}:2." in note
    assert not describe_earlier_waiver(accepting(gtids, left_out_gtids=gtids), info, gtids)
    assert not describe_earlier_waiver(accepting(gtids), replace(info, gtid_purged=gtids), gtids)


def inserted(uuid: str, number: int, second: int, row: bytes) -> ComparableTransactionPrefix:
    change = TransactionChange(kind="insert", time=second, table=b"shop.orders", row_format=b"8.0", data=row)
    stamped = second.to_bytes(4, "little") + gtid(uuid, number)[4:]
    return ComparableTransactionPrefix(event=stamped, changes=(change,), is_complete=True)


@pytest.mark.parametrize(
    ("logged", "table"),
    [
        ([(11, b"1", "orders"), (11, b"2", "orders")], ""),
        ([(11, b"12", "orders"), (11, b"3", "other")], ""),  # The tool copies table by table.
        ([(11, b"1", "orders"), (11, b"3", "orders")], ""),
        ([(11, b"2", "orders"), (11, b"3", "orders")], "shop.orders"),
        ([(11, b"123", "orders")], "shop.orders"),
        ([(8, b"1", "orders"), (11, b"2", "orders"), (12, b"3", "other")], "shop.other"),
        ([(8, b"1", "orders"), (11, b"2", "orders"), (12, b"3", "heartbeat")], ""),
    ],
)
def test_rows_after_the_relays_last_change_show_that_a_copy_goes_further(
    logged: list[tuple[int, bytes, str]], table: str
) -> None:
    theirs = []
    for number, (second, row, name) in enumerate(logged, 1):
        each = inserted(B, number, second, row)
        theirs.append(replace(each, changes=(replace(each.changes[0], table=f"shop.{name}".encode()),)))
    assert select_table_beyond(inserted(A, 5, 10, b"2"), theirs) == table


@pytest.mark.parametrize(("stored", "inherits"), [(1, False), (4, True)])
def test_a_relay_takes_the_waivers_of_another_only_if_that_one_will_serve_it(stored: int, inherits: bool) -> None:
    info = green(0, waived_gtids=numbers(A, 1, 3), gtids_by_position=numbers(A, 4, 4)).info
    assert info is not None

    assert bool(find_gtids_to_waive(relay(stored), info)) == inherits


@pytest.mark.parametrize(
    ("shared", "decided", "is_shown_no_copy", "is_copy"),
    [
        (0, "left out", True, True),
        (0, "purged", False, True),
        (0, "relayed", False, False),
        (3, "left out", False, True),
        (3, "left out", True, False),
        (3, "purged", False, True),
    ],
)
def test_waived_transactions_stand_for_given_up_ones_only_after_a_copy(
    shared: int, decided: str, is_shown_no_copy: bool, is_copy: bool
) -> None:
    own, lacked = numbers(B, 1, 2), numbers(A, shared + 1, 5)
    known = relay(newly_accepted_gtids=own, left_out_gtids=own if decided == "left out" else GtidSet())
    purged = own if decided == "purged" else GtidSet()
    report = green(gtid_executed=numbers(A, 1, shared).union(own), gtid_purged=purged)
    report = replace(report, proof=HistoryComparison(is_left_out_no_copy=is_shown_no_copy))
    assert find_copy_to_record(known, report) is None
    known.choice.giving_up = lacked.encode()
    assert find_copy_to_record(known, report) == ((own, lacked) if is_copy else None)
