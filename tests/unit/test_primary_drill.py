"""The pure parts of `scripts/drill primary`: its lives, its tables, its reading of advice, and its judge."""

import json
from decimal import Decimal

import pytest

from tests.drills.primary import advice, judges, lives, tables
from tests.drills.primary.judges import TABLE, Gap, Holding
from tests.drills.primary.lives import Event, Kind, Need, Settings, Trait
from tests.drills.primary.tables import OLD_ORDERS, ORDERS, PAYMENTS, TOKENS, Row, Table
from tests.support.installations import MYSQL_57, MYSQL_80

UUID = "3e11fa47-71ca-11e1-9e33-c80aa9429562"
PRIMARY = {
    (TABLE, 1): (1, 2, "counter", None),
    (TABLE, 4): (4, 0, "order", None),
    (TABLE, 9): (9, 0, "order", 9),
    (OLD_ORDERS.name, 4): (4, 0, "reason", -7),
}
GAP = Gap(last_relayed=4, first_after=8)


def line(change: str, after: Row | None, before: Row | None = None, table: Table = ORDERS) -> str:
    named = [row and dict(zip(table.columns, row, strict=False)) for row in (before, after)]
    return json.dumps({"table": table.name, "change": change, "before": named[0], "after": named[1]})


STREAM = [
    line("read", (1, 0, "counter")),
    line("insert", (4, 0, "order")),
    line("update", (1, 1, "counter"), (1, 0, "counter")),
    line("insert", (9, 0, "order", 9)),
    line("update", (1, 2, "counter"), (1, 1, "counter")),
    line("insert", (4, 0, "reason", -7), table=OLD_ORDERS),
    line("insert", (9, 0, "secret"), table=TOKENS),
    line("delete", None, (9, 0, "secret"), table=TOKENS),
]


def verdict(lines: list[str], *, error: str = "", gap: Gap | None = None, has_gtids: bool = False) -> str:
    held = judges.replay(lines)
    held.error = error
    return judges.judge(held, PRIMARY, gap, has_gtids=has_gtids)


@pytest.mark.parametrize("first", [1, 18, 1000])
def test_any_sixty_seeds_have_every_kind_of_event_in_each_mode_that_can_have_it(first: int) -> None:
    events = [lives.draw(seed, events_max=1).events[0] for seed in range(first, first + 60)]

    assert lives.SEEDS_FOR_ALL == 60
    assert {label for event in events for label in event.labels} == set(lives.list_labels())
    for has_gtids in (False, True):
        own = [event for event in events if event.before.has_gtids == has_gtids]
        assert {event.kind for event in own} == set(Kind) - ({Kind.GTIDS} if has_gtids else set())
        assert {trait for event in own for trait in event.traits} == set(Trait) - (
            {Trait.ASSIGNED_GTIDS, Trait.LATE_GTIDS, Trait.EARLY_GTIDS} if has_gtids else set()
        )


@pytest.mark.parametrize(
    ("wanted", "modes"),
    [
        (Event(Kind.SWITCH, frozenset({Trait.WIDE_KEYS, Trait.INDEX})), {False, True}),
        (Event(Kind.SWITCH, frozenset({Trait.WIDE_KEYS, Trait.UNLOGGED, Trait.IDLE})), {False, True}),
        (Event(Kind.SWITCH, frozenset({Trait.WIDE_KEYS, Trait.UNLOGGED, Trait.NEW_ADDRESS})), {True}),
        (Event(Kind.SWITCH, frozenset({Trait.EARLY_GTIDS, Trait.COLUMN})), {False}),
        (Event(Kind.SWITCH, frozenset({Trait.COLUMN, Trait.BEHIND}), Settings(MYSQL_57)), {False}),
        (Event(Kind.COPY, frozenset({Trait.BEHIND})), {False, True}),
    ],
)
def test_sixty_seeds_have_the_traits_that_are_hard_only_together(wanted: Event, modes: set[bool]) -> None:
    events = [lives.draw(seed, events_max=1).events[0] for seed in range(1, 61)]

    assert modes <= {
        each.before.has_gtids
        for each in events
        if each.kind is wanted.kind
        and wanted.traits <= each.traits
        and wanted.before.version in {"", each.before.version}
    }


@pytest.mark.parametrize("mode", ["OFF", "ON"])
def test_a_switch_may_not_end_in_a_gap_for_bookkeeping_or_a_last_column(mode: str) -> None:
    def is_lossy(kind: Kind, *traits: Trait) -> bool:
        return Event(kind, frozenset(traits), Settings(MYSQL_80, mode)).is_lossy

    assert {each for each in Trait if is_lossy(Kind.SWITCH, each)} == {
        *(Trait.BACKFILL, Trait.TRUNCATE, Trait.SWAP, Trait.BOTH_ADD, Trait.COUNTED, Trait.DEFAULTS, Trait.CASCADE),
        *(Trait.LIKE, Trait.EARLY_ROW, Trait.OWN_TABLE, Trait.FUNCTION, Trait.WIDE_KEYS),
        Trait.PURGED_HEARTBEATS if mode == "ON" else Trait.FAILBACK,
    }
    assert is_lossy(Kind.COPY)


def test_the_first_sixty_seeds_stop_each_reader_in_each_way_and_try_offsets_after_each_kind_of_event() -> None:
    drawn = [lives.draw(seed) for seed in range(1, 61)]
    events = [event for life in drawn for event in life.events]

    assert {name for event in events for name in event.absent} == set(lives.READERS)
    assert {name for event in events for name in event.restarted} == set(lives.READERS)
    assert {event.kind for event in events if event.tries_offsets} == set(Kind)
    assert len({(life.starts_now, life.events[0].before.has_gtids) for life in drawn}) == 4
    assert len({life.by_gtid for life in drawn if life.events[0].before.has_gtids}) == 4


def test_every_life_is_repeatable_and_can_be_played() -> None:
    for seed in range(600):
        life = lives.draw(seed)
        events = life.events

        assert life == lives.draw(seed)
        assert len(events) in {2, 3}
        assert set(lives.draw(seed, events_max=1).events[0].labels) <= {each for one in events for each in one.labels}
        assert [event.before for event in events[1:]] == [event.after for event in events[:-1]]
        assert sum(Trait.COLUMN in event.traits for event in events) <= 1
        assert sum(Trait.WIDE_KEYS in event.traits for event in events) <= 1
        assert not any(Trait.FAILBACK in event.traits for event in events[1:])
        for event in events:
            assert not event.hides_statements or lives.DEBEZIUM not in event.absent
            assert Trait.LATE_GTIDS not in event.traits or Trait.BEHIND in event.traits
            assert Trait.ASSIGNED_GTIDS not in event.traits or event.after.version != MYSQL_57
            assert Trait.WIDE_KEYS not in event.traits or not {Trait.BEHIND, Trait.PURGED_OVERLAP} & event.traits
            assert Trait.NEW_ADDRESS not in event.traits or not {Trait.NO_LOG, Trait.BACK_TO_BLUE} & event.traits
            assert Trait.PURGED_OVERLAP not in event.traits or not {Trait.BEHIND, Trait.COLUMN} & event.traits
            assert Trait.BEHIND not in event.traits or not {Trait.LAST_HEARTBEAT, Trait.NEW_ADDRESS} & event.traits
            assert not event.brings_gtids or not (event.before.has_gtids or lives.REPLICA in event.absent)
            assert all(one != other for one, other in zip(tables.ALL, tables.shift(event.shift), strict=True))


@pytest.mark.parametrize(
    ("version", "traits", "without_gtids", "with_gtids"),
    [
        (MYSQL_80, [], Need.NOTHING, Need.NOTHING),
        (MYSQL_57, [Trait.UPGRADE], Need.PLACE, Need.NOTHING),
        (MYSQL_80, [Trait.PURGED_OVERLAP], Need.PLACE, Need.NOTHING),
        (MYSQL_80, [Trait.PURGED_HEARTBEATS], Need.NOTHING, Need.DECISION),
        (MYSQL_80, [Trait.COLUMN], Need.DECISION, Need.DECISION),
        (MYSQL_80, [Trait.WIDE_KEYS], Need.DECISION, Need.DECISION),
        (MYSQL_80, [Trait.FUNCTION], Need.DECISION, Need.DECISION),
        (MYSQL_80, [Trait.FAILBACK], Need.DECISION, Need.NOTHING),
        (MYSQL_80, [Trait.EARLY_GTIDS], Need.NOTHING, Need.NOTHING),
    ],
)
def test_bookkeeping_maintenance_and_detours_add_nothing_to_what_a_switch_needs(
    version: str, traits: list[Trait], without_gtids: Need, with_gtids: Need
) -> None:
    harmless = {Trait.HEARTBEATS, Trait.LAST_HEARTBEAT, Trait.MAINTENANCE, Trait.LAST_MAINTENANCE}
    for more in (set(), harmless, {Trait.NO_LOG, Trait.BACK_TO_BLUE}):
        switches = [Event(Kind.SWITCH, frozenset({*traits, *more}), Settings(version, mode)) for mode in ("OFF", "ON")]

        assert [each.needs for each in switches] == [without_gtids, with_gtids]


@pytest.mark.parametrize(
    ("words", "allowed"),
    [
        ("start", [Need.GTID_MODE]),
        ("failover --to db:3306", [Need.PLACE, Need.GTID_MODE]),
        ("failover --to db:3306 --at b.000002:4 --accept-unproven", [Need.PLACE]),
        ("failover --to db:3306 --at b.000002:4 --accept-errant b.000001:4", []),
        (f"give-up {UUID}:7", []),
        ("accept-gap b.000002:4", []),
    ],
)
def test_a_switch_may_need_only_the_commands_for_its_own_traits(words: str, allowed: list[Need]) -> None:
    needs = [need for need in (Need.NOTHING, *Need) if advice.is_needed(("source", *words.split()), need)]

    assert needs == [*allowed, Need.DECISION]


def test_a_key_that_was_read_as_an_int_is_a_violation() -> None:
    wide = (tables.FIRST_WIDE_ID, 0, "order", None)
    primary = {**PRIMARY, (TABLE, tables.FIRST_WIDE_ID): wide}

    for number, is_wrong in ((tables.FIRST_WIDE_ID, False), (tables.FIRST_WIDE_ID - 2**32, True)):
        held = judges.replay([*STREAM, line("insert", (number, 0, "order"))])
        assert bool(judges.judge(held, primary, None, has_gtids=False)) == is_wrong


def test_a_table_gets_inserts_updates_and_deletes_of_the_rows_that_it_has() -> None:
    inserted: list[int] = []

    assert [TOKENS.change(step, 10 + step, inserted) for step in range(4)] == [
        "INSERT INTO shop.tokens VALUES (10, 0, 'secret 10')",
        "UPDATE shop.tokens SET version = version + 1, secret = 'secret 11' WHERE id = 10",
        "INSERT INTO shop.tokens VALUES (12, 0, 'secret 12')",
        "DELETE FROM shop.tokens WHERE id = 10",
    ]
    assert inserted == [12]
    assert tables.fill(PAYMENTS, (3, 0, Decimal("3.25"), None)) == (3, 0, "3.25", None, None)


@pytest.mark.parametrize("gap", [None, GAP])
def test_a_reader_with_every_row_once_passes(gap: Gap | None) -> None:
    assert verdict(STREAM, gap=gap) == ""


def test_a_snapshot_may_begin_again() -> None:
    assert verdict([line("read", (1, 0, "counter")), line("read", (4, 0, "order")), *STREAM]) == ""


@pytest.mark.parametrize("at", range(1, len(STREAM)))
@pytest.mark.parametrize("gap", [None, GAP])
def test_any_missing_or_repeated_change_is_a_violation_without_an_error(at: int, gap: Gap | None) -> None:
    assert verdict(STREAM[:at] + STREAM[at + 1 :], gap=gap)
    assert "came twice" in verdict(STREAM[: at + 1] + STREAM[at:], gap=gap)


def test_only_the_order_before_a_kill_may_come_once_more() -> None:
    assert judges.replay([*STREAM, STREAM[1]], repeatable=[4]).faults == []
    assert judges.replay([*STREAM, STREAM[1], STREAM[1]], repeatable=[4]).faults
    assert judges.replay([*STREAM, STREAM[3]], repeatable=[4]).faults


def test_a_row_that_the_primary_has_lost_or_a_missed_column_is_a_violation() -> None:
    assert "1 rows differ" in verdict([*STREAM, line("insert", (5, 0, "order"))], gap=GAP)
    assert "1 rows differ" in verdict([*STREAM[:3], line("insert", (9, 0, "order")), *STREAM[4:]])


def test_a_wrong_value_is_a_violation_although_its_row_is_deleted_later() -> None:
    assert "but the reader had" in verdict([*STREAM[:6], line("insert", (9, 0, "other"), table=TOKENS), STREAM[7]])


def test_a_reader_with_a_list_needs_exactly_its_tables() -> None:
    def with_list(lines: list[str]) -> str:
        return judges.judge(judges.replay(lines, [ORDERS]), PRIMARY, None, has_gtids=False)

    assert with_list(STREAM[:5]) == ""
    assert "archive.orders" in with_list(STREAM[:6])
    assert "secret" in with_list([*STREAM[:5], line("insert", (10, 0, "secret"))])


def test_an_error_passes_only_exactly_at_a_gap() -> None:
    assert verdict(STREAM[:3], error="1236", gap=GAP) == ""
    assert "nothing was lost" in verdict(STREAM[:3], error="1236")
    assert "beyond the gap" in verdict(STREAM, error="1236", gap=GAP)
    assert "before row 4" in verdict(STREAM[:1], error="1236", gap=GAP)
    assert verdict(STREAM[:1], error="1236", gap=GAP, has_gtids=True) == ""


def test_a_reader_that_goes_on_after_the_gap_needs_every_later_row() -> None:
    assert judges.judge_resumed(judges.replay(STREAM[3:], has_snapshot=False), PRIMARY, 8) == ""
    assert judges.judge_resumed(judges.replay(STREAM[4:], has_snapshot=False), PRIMARY, 8)
    assert judges.judge_resumed(Holding(PRIMARY, error="1236"), PRIMARY, 8)


@pytest.mark.parametrize(
    ("got", "error", "gap", "fault"),
    [
        ([9, 5], "", None, ""),
        ([], "1236", None, ""),
        ([5, 6], "1236", GAP, ""),
        ([9], "", None, "lacks 1 of 2"),
        ([4, 5, 9], "", None, "a second time"),
        ([5, 5, 9], "", None, "a second time"),
        ([5], "1236", None, "nothing was lost"),
        ([5, 9], "1236", GAP, "beyond the gap"),
        ([5, 6, 9], "", GAP, "the primary has lost"),
    ],
)
def test_an_offset_leads_to_the_later_orders_or_an_error(got: list[int], error: str, gap: Gap, fault: str) -> None:
    said = judges.judge_dump(got, error, had={4}, orders={4, 5, 9}, gap=gap)

    assert fault in said
    assert bool(said) == bool(fault)


@pytest.mark.parametrize(
    "values",
    [
        [4, 0, "order"],
        {"values": {"id": 4, "note": "order", "version": 0}},
        {"values": {"UNKNOWN_COL0": 4, "UNKNOWN_COL1": 0, "UNKNOWN_COL2": "order"}},
    ],
)
def test_rows_of_python_mysql_replication_are_understood(values: object) -> None:
    change = json.dumps({"table": TABLE, "change": "insert", "values": values})

    assert judges.replay([change]).rows == {(TABLE, 4): PRIMARY[TABLE, 4]}


def test_the_operator_takes_the_first_offer_unless_told_to_wait() -> None:
    text = f"See `kingbus source candidates`. Keep them only on the replicas: `kingbus source give-up {UUID}:7`"
    both = f"{text}. Or: `kingbus source failover --to db:3306`"

    assert advice.choose(both, published="") == ("source", "give-up", f"{UUID}:7")
    assert advice.choose(f"For a gap, let it commit a transaction first. {both}", published="") is None


def test_the_operator_runs_all_steps_of_a_gap() -> None:
    steps = [("source", "stop"), ("source", "accept-gap", f"{UUID}:1"), ("source", "failover", "--to", "db:3306")]
    listed = ", ".join(f"kingbus {' '.join(each)}" for each in steps)
    text = f"Go on with a gap: {listed}. Each reader then gets an error. Or: kingbus source give-up {UUID}:7"

    assert advice.choose(text, published="") == steps[1]
    assert advice.list_steps(text, steps[1]) == steps


@pytest.mark.parametrize("needs", [Need.NOTHING, *Need])
def test_advice_never_purges_and_offers_a_loss_only_where_the_relay_cannot_rule_it_out(needs: Need) -> None:
    def is_wrong(text: str) -> bool:
        return bool(advice.find_fault(text, has_gtids=True, production=[], needs=needs))

    assert is_wrong("run FLUSH BINARY LOGS there, and PURGE BINARY LOGS TO the file after the damaged one")
    assert not is_wrong("the source has purged transactions")
    for offer in ("`kingbus source accept-gap b.000002:4`", f"or do without: kingbus source give-up {UUID}:7"):
        assert is_wrong(offer) == (needs in {Need.NOTHING, Need.GTID_MODE})


def test_the_gtid_mode_and_the_schema_are_touched_only_on_advice() -> None:
    assert advice.find_gtid_mode("Cannot replicate anonymous transaction when @@GLOBAL.GTID_MODE = ON") == ""
    assert advice.find_gtid_mode("Run `SET GLOBAL gtid_mode = ON_PERMISSIVE` there") == "ON_PERMISSIVE"
    assert advice.asks_for_new_schema("Start those connectors so that they read the schema anew")
    assert not advice.asks_for_new_schema("It cannot read performance_schema. Let all readers go on without them")
    assert not advice.asks_for_new_schema("If they changed rows of your tables, readers need a new snapshot")
    for lead, applies in (("So before you go on", True), ("Before you leave them out", False)):
        text = f"{lead}, stop connectors that track the schema. Start them so that they read the schema anew"
        assert advice.asks_for_new_schema(text) == applies


def test_the_operator_fills_in_only_the_published_place() -> None:
    text = (
        "Chosen because `kingbus source failover` named it. See `kingbus source candidates`,"
        " or run `kingbus source failover --to HOST:PORT`. Or name the place:"
        " `kingbus source failover --to db:3306 --at PLACE`.\n  Action: kingbus source accept-gap b.000002:4\n"
    )
    failover = ("source", "failover", "--to", "db:3306", "--at", "b.000003:9")
    accept = ("source", "accept-gap", "b.000002:4")

    assert advice.choose(text, published="b.000003:9") == failover
    assert advice.choose(text, published="") == accept
    assert advice.choose("`kingbus source accept-gap PLACE`", published="b.000003:9") is None


@pytest.mark.parametrize(
    ("text", "has_gtids", "is_wrong"),
    [
        (f"`kingbus source accept-gap {UUID}:1-5`", False, True),
        ("`kingbus source accept-gap SET`", False, True),
        (f"`kingbus source accept-gap {UUID}:1-5`", True, False),
        (f"Source UUID  {UUID}", False, False),
        ("`kingbus instance seed db:3306 --erase --as USER`", True, True),
        ("`kingbus instance seed HOST:PORT --erase --from db:3306`", True, False),
    ],
)
def test_advice_must_fit_the_source_and_spare_the_primary(text: str, has_gtids: bool, is_wrong: bool) -> None:
    assert bool(advice.find_fault(text, has_gtids=has_gtids, production=["db:3306"])) == is_wrong


def test_a_command_within_a_sentence_ends_with_its_last_argument() -> None:
    text = (
        f"Error  purged (Either kingbus source accept-gap {UUID}:2-3,{UUID}:7. Or: kingbus source start, or else"
        " kingbus source failover --to db:3306 --at PLACE --accept-unproven if it is right: kingbus source stop)"
    )

    assert [" ".join(command) for command in advice.find_commands(text)] == [
        f"source accept-gap {UUID}:2-3,{UUID}:7",
        "source start",
        "source failover --to db:3306 --at PLACE --accept-unproven",
        "source stop",
    ]


def test_the_place_to_go_on_is_the_last_one_in_an_error() -> None:
    assert advice.find_place_to_go_on("after b.000001:70, attach it at e1-b.000002, position 4") == ("e1-b.000002", 4)
    assert advice.find_place_to_go_on("the relay never received some transactions") is None
