"""At a managed primary, every remedy is one that the provider's administrator can follow."""

import re
from typing import Any

import pytest

from kingbus.admin.health.checks.addresses import best_candidate, fill_addresses
from kingbus.admin.health.checks.finding import build_finding
from kingbus.admin.health.table import pick_remedy
from kingbus.archive.problems import ArchiveProblem
from kingbus.base.pb.command_pb2 import Promotion, SourceChoice, SourceConfig
from kingbus.base.problems import Need, ProblemCode
from kingbus.failover.problems import FailoverProblem
from kingbus.mysql.protocol.providers import Hosting
from kingbus.relay.state.hosting import RELAY_USER, judge_hosting

NEEDS_OWN_SERVER = re.compile(
    r"\bpromote\b|failover[^`]* --as|source (fence|rejoin|semi-sync on)|rejoin the|SET (GLOBAL|PERSIST|gtid_)|"
    r"sql_log_bin|my\.cnf|configuration file|PURGE BINARY|INSTALL PLUGIN|--from SOURCE|at the source: START"
)
OF_OWN_SITES = {
    ProblemCode.PROMOTION_OPEN,
    FailoverProblem.PROMOTION_COMMITS,
    FailoverProblem.COOL_DOWN,
    ProblemCode.INSTANCE_STARTS_WRITABLE,
    FailoverProblem.TRANSACTIONS_KEPT,
    ProblemCode.SEMI_SYNC_WEAK,
    ProblemCode.LOCKOUT_RISK,
}
"""These need a promotion, a guard or working semi-sync, with which no site counts as managed."""
DB = "db1:3306"


def status(hosting: Hosting, **more: object) -> Any:
    return {"mysql_addr": DB, "hosting": hosting.value, **more}


@pytest.mark.parametrize("by_position", [False, True])
@pytest.mark.parametrize("hosting", [Hosting.PROVIDER, Hosting.PRESUMED])
def test_no_remedy_for_a_managed_site_needs_an_own_server(hosting: Hosting, by_position: bool) -> None:
    source = status(hosting, by_position=by_position)
    for code in {*ProblemCode, *ArchiveProblem, *FailoverProblem} - OF_OWN_SITES:
        remedy = pick_remedy(code.kind.remedies, source)
        assert remedy is not None, code
        assert Need.OWN_SERVER not in remedy.needs, code
        found = fill_addresses(build_finding(code, DB, "it is ill"), source)
        assert not NEEDS_OWN_SERVER.search(f"{remedy.action} {remedy.advice} {found.action} {found.advice}"), code


def test_a_recorded_replica_is_no_successor_of_a_managed_primary() -> None:
    row = {"address": "db2:3306", "role": "replica", "may_promote": True, "version": "8.0.36", "lacks": "", "held": ""}
    assert [best_candidate(status(each, instances=[row])) for each in Hosting] == ["db2:3306", "", ""]


def test_doctor_gives_a_stopped_relay_without_gtids_its_own_advice() -> None:
    stopped = build_finding(ProblemCode.SOURCE_STOPPED, DB, "nothing is pulled from it")
    assert "it may refuse" in fill_addresses(stopped, status(Hosting.OWN, by_position=True)).advice


@pytest.mark.parametrize(
    ("config", "choice", "file_name", "expected"),
    [
        (SourceConfig(user="repl"), SourceChoice(), "binlog.000001", Hosting.OWN),
        (SourceConfig(user="repl"), SourceChoice(), "mysql-bin-changelog.000001", Hosting.PROVIDER),
        (SourceConfig(user=RELAY_USER), SourceChoice(), "binlog.000001", Hosting.PRESUMED),
        (SourceConfig(user=RELAY_USER, hosting="own"), SourceChoice(), "binlog.000001", Hosting.OWN),
        (SourceConfig(user=RELAY_USER, hosting="provider"), SourceChoice(), "binlog.000001", Hosting.PROVIDER),
        (SourceConfig(semi_sync=True), SourceChoice(), "mysql-bin-changelog.000001", Hosting.PROVIDER),
        (SourceConfig(user=RELAY_USER, semi_sync=True), SourceChoice(), "binlog.000001", Hosting.OWN),
        (SourceConfig(user=RELAY_USER), SourceChoice(is_guarded=True), "mysql-bin-changelog.000001", Hosting.OWN),
        (
            SourceConfig(user=RELAY_USER),
            SourceChoice(address=DB, promotion=Promotion(candidate=DB)),
            "mysql-bin-changelog.000001",
            Hosting.OWN,
        ),
    ],
)
def test_who_runs_the_source(config: SourceConfig, choice: SourceChoice, file_name: str, expected: Hosting) -> None:
    assert judge_hosting(config, choice, address=DB, version="8.0.36", file_name=file_name) is expected
