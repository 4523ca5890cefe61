"""What `kingbus doctor --as USER` says about a server's scheduled events."""

from dataclasses import replace
from typing import Any, cast

import pytest

from kingbus.failover.readiness import server_rules
from kingbus.failover.readiness.inspection import ServerInspection, VariableOrigin
from kingbus.failover.readiness.server_rules import collect_server_fixes
from kingbus.failover.readiness.shortfalls import UnmetRequirement
from kingbus.failover.shared.events import EventDefinition, advise_on_enabling_events
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.relay.state.instances import ROLE_SOURCE

TICK = EventDefinition(
    name=QualifiedTableName("shop", "tick"), definer="root@%", charset="latin1", collation="latin1_bin"
)
FACTS = DatabaseServerFacts(
    address="a:1", dialect=ReplicationSqlDialect.from_version_string("8.4.2"), uuid="", server_id=1, executed=GtidSet()
)
ROW: Any = {"address": "a:1", "role": ROLE_SOURCE, "verdict": "fit", "code": ""}


def inspection(origin: VariableOrigin, *, is_on: bool, **fields: Any) -> ServerInspection:
    return ServerInspection(
        server_state=replace(FACTS, runs_events=is_on), origin_by_variable={"event_scheduler": origin}, **fields
    )


def at_source(found: ServerInspection, *, semi_sync: bool = True) -> list[UnmetRequirement]:
    status = cast("Any", {"semi_sync": semi_sync, "mysql_user": "relay", "hosting": "own", "by_position": False})
    shortfalls = server_rules.list_unmet_source_requirements(found, ROW, status)
    return [each for each in shortfalls if "shop.tick" in each.text]


@pytest.mark.parametrize(
    ("origin", "is_on", "is_advised"),
    [
        (VariableOrigin.DEFAULT, True, True),
        (VariableOrigin.OPTION_FILE, True, True),
        (VariableOrigin.UNKNOWN, True, True),
        (VariableOrigin.UNKNOWN, False, True),
        (VariableOrigin.DEFAULT, False, False),
        (VariableOrigin.OPTION_FILE, False, False),
    ],
)
def test_servers_with_events_are_advised_to_start_with_the_scheduler_off(
    origin: VariableOrigin, is_on: bool, is_advised: bool
) -> None:
    source = inspection(origin, is_on=is_on, enabled_events=[TICK])
    candidate = inspection(origin, is_on=is_on, replicated_events=[TICK])
    for found, shortfalls in (
        (source, at_source(source)),
        (candidate, server_rules.list_unmet_candidate_requirements(candidate, ROW, frozenset())),
    ):
        fixes = collect_server_fixes(found, shortfalls)
        assert ("event_scheduler = OFF" in fixes.my_cnf) == is_advised
        assert not fixes.options_needing_restart
        assert not any("event_scheduler" in each for each in fixes.statements)


def test_scheduler_is_left_alone_without_events_or_without_semi_sync() -> None:
    found = inspection(VariableOrigin.DEFAULT, is_on=True)
    shortfalls = server_rules.list_unmet_candidate_requirements(found, ROW, frozenset())
    assert "event_scheduler = OFF" not in collect_server_fixes(found, shortfalls).my_cnf
    assert at_source(replace(found, enabled_events=[TICK]), semi_sync=False) == []


def test_events_left_disabled_at_the_source_are_named_but_the_operator_chooses() -> None:
    found = inspection(VariableOrigin.OPTION_FILE, is_on=False, replicated_events=[TICK])
    (advice,) = at_source(found)
    assert advice.is_only_recommendation
    assert advice.action.endswith(
        ": SET GLOBAL event_scheduler = ON;"
        " SET character_set_client = 'latin1', collation_connection = 'latin1_bin';"
        " ALTER DEFINER = `root`@`%` EVENT `shop`.`tick` ENABLE;"
    )
    assert not collect_server_fixes(found, [advice]).statements


def test_a_stopped_scheduler_is_reported_only_at_a_writable_source() -> None:
    found = inspection(VariableOrigin.OPTION_FILE, is_on=False, enabled_events=[TICK])
    (advice,) = at_source(found)
    assert advice.action.endswith("SET GLOBAL event_scheduler = ON")
    read_only = replace(found.server_state, guards=frozenset({"read_only"}))
    assert at_source(replace(found, server_state=read_only, replicated_events=[TICK])) == []


def test_advice_for_many_events_is_limited_and_says_so() -> None:
    many = [replace(TICK, name=QualifiedTableName("shop", f"e{n}")) for n in range(500)]
    advice = advise_on_enabling_events(many, FACTS)
    assert (advice.count("ALTER DEFINER"), "shows the next ones" in advice) == (10, True)


@pytest.mark.parametrize(
    ("of_row", "of_status"),
    [
        ({}, {}),
        ({"suspect": "it crashed"}, {}),
        ({"is_unexamined": True}, {}),
        ({}, {"status": "connecting"}),
        ({}, {"by_position": True}),
        ({}, {"hosting": "presumed"}),
        ({}, {"failover": {"is_guarded": True}}),
        ({}, {"problems": [{"code": "promotion-open"}]}),
    ],
)
def test_source_is_opened_by_hand_only_if_nothing_comes_first(of_row: Any, of_status: Any) -> None:
    found = ServerInspection(server_state=replace(FACTS, guards=frozenset({"read_only"})))
    status = {
        "status": "running",
        "semi_sync": True,
        "mysql_user": "relay",
        "hosting": "own",
        "by_position": False,
    } | of_status
    shortfalls = server_rules.list_unmet_source_requirements(found, ROW | of_row, status)
    is_advised = any("read_only = OFF" in each.action for each in shortfalls)
    assert is_advised == (not of_row and not of_status)
