"""Which shortfalls make a step unready, and how they become lines of `my.cnf` and statements."""

from kingbus.failover.readiness.inspection import ServerInspection, VariableOrigin
from kingbus.failover.readiness.server_rules import collect_server_fixes
from kingbus.failover.readiness.shortfalls import (
    CheckedFeature,
    FeatureVerdict,
    UnmetRequirement,
    judge_readiness_by_feature,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.facts import DatabaseServerFacts

UNFIT = UnmetRequirement(feature=CheckedFeature.FAILOVER, text="it has a filter")


def unready(found: list[FeatureVerdict]) -> list[CheckedFeature]:
    return [each.feature for each in found if not each.is_ready]


def test_one_eligible_candidate_is_enough_for_failover_readiness() -> None:
    assert unready(judge_readiness_by_feature((), (), {"a:1": [UNFIT], "b:1": []}, {})) == []
    assert unready(judge_readiness_by_feature((), (), {"a:1": [UNFIT]}, {})) == [CheckedFeature.FAILOVER]


def test_readiness_step_fails_when_a_prerequisite_step_fails() -> None:
    stopped = UnmetRequirement(feature=CheckedFeature.RELAY, text="the receiver is stopped")
    assert unready(judge_readiness_by_feature([stopped], (), {}, {})) == list(CheckedFeature)
    shared = UnmetRequirement(feature=CheckedFeature.SEMI_SYNC, text="another replica acknowledges")
    assert unready(judge_readiness_by_feature((), [shared], {}, {})) == [
        CheckedFeature.SEMI_SYNC,
        CheckedFeature.FAILOVER,
    ]


def test_advisory_findings_do_not_fail_the_readiness_check() -> None:
    advice = [
        UnmetRequirement(feature=step, text="it could be better", is_only_recommendation=True)
        for step in CheckedFeature
    ]
    assert unready(judge_readiness_by_feature(advice, advice, {"a:1": advice}, {})) == []


def test_suggested_fixes_mention_persisted_variables_and_options_overriding_my_cnf() -> None:
    dialect = ReplicationSqlDialect.from_version_string("8.4.2")
    facts = DatabaseServerFacts(address="a:1", dialect=dialect, uuid="", server_id=1, executed=GtidSet())
    found = ServerInspection(
        server_state=facts,
        persisted_variable_names=frozenset({"binlog_format"}),
        origin_by_variable={"sync_binlog": VariableOrigin.COMMAND_LINE},
    )
    options = {"binlog_format": "ROW", "sync_binlog": "1", "read_only": "ON"}
    remedies = collect_server_fixes(
        found, [UnmetRequirement(feature=CheckedFeature.UNDO, text="", my_cnf_options=options)]
    )
    assert remedies.my_cnf == ["binlog_format = ROW", "sync_binlog = 1", "read_only = ON"]
    assert remedies.statements == ["RESET PERSIST IF EXISTS binlog_format", "SET PERSIST sync_binlog = 1"]
    assert (remedies.options_needing_restart, remedies.options_on_command_line) == (["binlog_format"], ["sync_binlog"])
