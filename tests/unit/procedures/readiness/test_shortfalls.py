"""Which shortfalls make a step unready, and how they become lines of `my.cnf` and statements."""

from kingbus.binlog.gtid import GtidSet
from kingbus.procedures.readiness.inspection import Origin, ServerInspection
from kingbus.procedures.readiness.remedies import collect_server_fixes
from kingbus.procedures.readiness.shortfalls import (
    Shortfall,
    Step,
    StepVerdict,
    judge_readiness_by_step,
)
from kingbus.servers.dialect import Dialect
from kingbus.servers.facts import Facts

UNFIT = Shortfall(step=Step.FAILOVER, text="it has a filter")


def unready(found: list[StepVerdict]) -> list[Step]:
    return [each.step for each in found if not each.is_ready]


def test_one_eligible_candidate_is_enough_for_failover_readiness() -> None:
    assert unready(judge_readiness_by_step((), (), {"a:1": [UNFIT], "b:1": []}, {})) == []
    assert unready(judge_readiness_by_step((), (), {"a:1": [UNFIT]}, {})) == [Step.FAILOVER]


def test_readiness_step_fails_when_a_prerequisite_step_fails() -> None:
    stopped = Shortfall(step=Step.RELAY, text="the receiver is stopped")
    assert unready(judge_readiness_by_step([stopped], (), {}, {})) == list(Step)
    shared = Shortfall(step=Step.SEMI_SYNC, text="another replica acknowledges")
    assert unready(judge_readiness_by_step((), [shared], {}, {})) == [Step.SEMI_SYNC, Step.FAILOVER]


def test_advisory_findings_do_not_fail_the_readiness_check() -> None:
    advice = [Shortfall(step=step, text="it could be better", is_advice=True) for step in Step]
    assert unready(judge_readiness_by_step(advice, advice, {"a:1": advice}, {})) == []


def test_remedies_name_persisted_variables_and_options_that_override_my_cnf() -> None:
    dialect = Dialect.of_server("8.4.2")
    facts = Facts(address="a:1", dialect=dialect, uuid="", server_id=1, executed=GtidSet())
    found = ServerInspection(
        facts=facts,
        persisted=frozenset({"binlog_format"}),
        origins={"sync_binlog": Origin.COMMAND_LINE},
    )
    options = {"binlog_format": "ROW", "sync_binlog": "1", "read_only": "ON"}
    remedies = collect_server_fixes(found, [Shortfall(step=Step.UNDO, text="", options=options)])
    assert remedies.my_cnf == ["binlog_format = ROW", "sync_binlog = 1", "read_only = ON"]
    assert remedies.statements == [
        "RESET PERSIST IF EXISTS binlog_format",
        "SET PERSIST sync_binlog = 1",
    ]
    assert (remedies.restart_for, remedies.on_command_line) == (["binlog_format"], ["sync_binlog"])
