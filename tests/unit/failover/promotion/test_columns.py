"""A switchover compares the two servers' definitions of tables."""

from collections.abc import Mapping, Sequence
from dataclasses import replace

import pytest

from kingbus.failover.promotion.column_check import ColumnCheck, Reading, describe_difference
from kingbus.failover.promotion.observations import PromotionObservations, PromotionStepKind
from kingbus.failover.shared.observations import OldSourceReachability, OldSourceState, PromotionError, RelayState
from kingbus.failover.verify.definitions import Column
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.statements.redefinitions import collect_redefined_columns, list_redefinitions
from kingbus.mysql.statements.statement import QualifiedTableName, parse_statement_text
from kingbus.relay.source.choice.ranking import PromotionAssessment

UUID = "50b5308f-e4f4-11f1-a9f2-02fc00000001"
TABLE = QualifiedTableName("shop", "T")


def column(declared: str, collation: str | None = None, *, name: str = "a", null: str = "NO") -> Column:
    kind = declared.replace("(", " ").split()[0]
    row = {"COLUMN_NAME": name, "DATA_TYPE": kind, "COLUMN_TYPE": declared, "COLLATION_NAME": collation}
    return Column.from_information_schema_row(row | {"IS_NULLABLE": null, "EXTRA": ""})


INT, UNSIGNED = column("int"), column("int unsigned")


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (column("int(10) unsigned zerofill"), column("int unsigned", name="A")),
        (column("varchar(5)", "utf8_general_ci"), column("varchar(9)", "utf8mb4_0900_ai_ci")),
        (column("text", "latin1_bin"), column("longtext", "latin1_swedish_ci")),
        (column("varbinary(4)"), column("varbinary(8)")),
        (column("decimal(5,2) unsigned"), column("decimal(9,2)")),
        (column("float(5,2)"), column("float")),
        (column("datetime /* mariadb-5.3 */"), column("datetime")),
        (column("timestamp"), column("timestamp", null="YES")),
        (column("int", null="YES"), INT),
    ],
)
def test_what_readers_decode_alike_is_no_difference(old: Column, new: Column) -> None:
    assert not describe_difference([old], [new])


@pytest.mark.parametrize(
    ("old", "new"),
    [
        *((INT, [each]) for each in (UNSIGNED, column("bigint"), column("int", name="b"), column("int", null="YES"))),
        (INT, [INT, column("int", name="z")]),
        (column("char(5)", "latin1_bin"), [column("char(5)", "utf8mb4_bin")]),
        (column("decimal(5,2)"), [column("decimal(5,3)")]),
        (column("time"), [column("time(3)")]),
        (column("binary(4)"), [column("binary(8)")]),
        (column("enum('a','b')"), [column("enum('b','a')")]),
    ],
)
def test_what_readers_decode_otherwise_is_a_difference(old: Column, new: list[Column]) -> None:
    assert describe_difference([old], new)


def observe(applied: int = 9) -> PromotionObservations:
    dialect = ReplicationSqlDialect.from_flavor_and_version("mysql", "8.4.2")
    old = DatabaseServerFacts(
        address="old:1", dialect=dialect, uuid=UUID, server_id=1, executed=GtidSet.parse(f"{UUID}:1-9")
    )
    return PromotionObservations(
        relay=RelayState(is_changed=False, executed=old.executed),
        verdict=PromotionAssessment(verdict="ready"),
        old=OldSourceState(reach=OldSourceReachability.ANSWERS, state=old),
        new=replace(old, address="new:1", executed=GtidSet.parse(f"{UUID}:1-{applied}")),
    )


DIFFERENT = Reading({TABLE: [INT]}, {TABLE: [UNSIGNED]})


def run_check(
    *readings: Reading, redefined: Mapping[str, Sequence[str]] | None = None, is_accepted: bool = False
) -> list[str]:
    """Return the warnings of a check that ends after exactly these readings."""
    left, said = list(readings), list[str]()
    check = ColumnCheck(lambda _: left.pop(0), lambda: redefined or {}, said.append, is_accepted=is_accepted)
    while check.hold_back(observe(), PromotionStepKind.FENCE):
        pass
    assert not left
    return said


def test_difference_counts_once_two_readings_agree_on_the_old_columns() -> None:
    assert not run_check(DIFFERENT, Reading())
    assert not run_check(DIFFERENT, Reading({TABLE: [UNSIGNED]}, {TABLE: [INT]}), Reading())
    with pytest.raises(PromotionError, match=r"other columns in shop\.T \(a int NOT NULL has become a int unsigned"):
        run_check(DIFFERENT, DIFFERENT)


def test_accepted_difference_and_unread_tables_only_warn() -> None:
    assert "shop.T" in run_check(DIFFERENT, DIFFERENT, is_accepted=True)[0]
    assert "not all tables" in run_check(Reading(trouble="the time ran out"))[0]


def test_lagging_candidate_may_catch_up_but_writes_go_on() -> None:
    readings = [DIFFERENT, Reading()]
    check = ColumnCheck(lambda _: readings.pop(0), dict, print, is_accepted=False)
    while check.hold_back(observe(applied=8), PromotionStepKind.START):
        pass
    assert check.hold_back(observe(applied=8), PromotionStepKind.FENCE) and len(readings) == 1
    while check.hold_back(observe(), PromotionStepKind.FENCE):
        pass


def test_own_statement_explains_only_the_columns_that_it_names() -> None:
    def redefine(text: str) -> dict[str, list[str]]:
        return collect_redefined_columns(list_redefinitions(parse_statement_text(text, "shop")))

    for text in ("ALTER TABLE T MODIFY A INT UNSIGNED", "RENAME TABLE n TO T"):
        assert not run_check(DIFFERENT, DIFFERENT, redefined=redefine(text))
    with pytest.raises(PromotionError):
        run_check(DIFFERENT, DIFFERENT, redefined=redefine("ALTER TABLE T ADD z INT"))
