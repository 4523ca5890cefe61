"""A recovery asks the relay for everything before it touches the server."""

from dataclasses import replace
from typing import Any

import pytest

from kingbus.admin.api.client import AdminClient
from kingbus.archive.backup_contents import BackupContents
from kingbus.base.inputs.addresses import Address
from kingbus.base.security.secrets import Secret
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.dialect import ReplicationSqlDialect
from kingbus.mysql.servers.privileges import PrivilegeRequirements
from kingbus.mysql.statements.statement import QualifiedTableName
from kingbus.recover.plan.roll_forward import parse_single_gtid
from kingbus.recover.run.planning import RecoveryOptions
from kingbus.recover.run.runner import PointInTimeRecovery
from kingbus.recover.run.steps import NextRecoveryStep, decide_next_recovery_step, mariadb_skip_gtid_statements
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.target_status import RestoredServerError, RestoredServerStatus
from tests.support.admin.held_log import SOURCE, hold
from tests.support.admin.running_api import RunningApi
from tests.support.cli.restored_servers import OWN, RESTORED

BACKUP = BackupContents(gtids=GtidSet.parse(f"{SOURCE}:1-4"))
DUMP = replace(BACKUP, tables={QualifiedTableName("shop", "orders"): 100, QualifiedTableName("shop", "Users"): None})


class Loaded(RestoredServer):
    """A server into which a dump was loaded; it is never reached."""

    def __init__(self) -> None:
        super().__init__(Address(host="10.0.0.7", port=3306), user="root", password=Secret(""))
        self.asked: list[str] = []
        self.read_executed_gtids = f"{OWN}:1-3"
        self.rows = {"shop.orders": 100, "shop.users": 5}
        self.has_only_new_passwords = True

    def acquire_recovery_lock(self) -> None:
        pass

    def require_privileges(self, needs: PrivilegeRequirements) -> None:
        pass

    def status(self) -> RestoredServerStatus:
        return replace(RESTORED, executed=GtidSet.parse(self.read_executed_gtids))

    def list_user_tables(self) -> set[QualifiedTableName]:
        return {QualifiedTableName(*each.split(".")) for each in self.rows}

    def count_rows(self, table: QualifiedTableName) -> int:
        return self.rows[str(table)]

    def gtids_changed_no_user_data(self, gtids: GtidSet, executed: GtidSet) -> bool:
        return self.has_only_new_passwords or not gtids

    def run_statement(self, statement: str) -> list[dict[str, Any]]:
        self.asked.append(statement)
        raise RestoredServerError("no server")


@pytest.mark.parametrize("listens", [False, True])
def test_recovery_fails_immediately_if_no_member_listens_for_replicas(api: RunningApi, listens: bool) -> None:
    """With one, the server is told what its backup contains."""
    hold(api.pair.n2)
    if not listens:
        api.pair.n2.channel.relay.state.servers.clear()
    server = Loaded()
    options = RecoveryOptions(recovery_target={"after": f"{SOURCE}:7"}, skipped_gtids=GtidSet(), backup=BACKUP)
    with AdminClient(api.url) as client:
        recovery = PointInTimeRecovery(client, server, options, report=print, shown=print)
        why = "no server" if listens else "no member listens for replicas"
        with pytest.raises(RestoredServerError, match=why):
            recovery.run()
        assert client.ask("GET", "/recoveries") == []
    assert len(server.asked) == listens


def test_recovery_that_only_skips_the_first_transaction_needs_no_replication_user(api: RunningApi) -> None:
    """There may be nothing before it in the log, so no log could end there."""
    server, passed = Loaded(), parse_single_gtid("0-1-5")
    server.dialect = ReplicationSqlDialect.from_flavor_and_version("mariadb", "11.8.3-MariaDB")
    options = RecoveryOptions(recovery_target={"after": "0-1-9"}, skipped_gtids=passed)
    plan = {"end": "0-1-9", "stops": [{"gtid": "0-1-5", "before": "0-1-4"}]}
    with AdminClient(api.url) as client:
        recovery = PointInTimeRecovery(client, server, options, report=print, shown=print)
        first = next(recovery._iter_replication_stages(plan, GtidSet.parse("0-1-4")))
    assert decide_next_recovery_step(first, None, GtidSet.parse("0-1-4")) is NextRecoveryStep.REACHED
    assert mariadb_skip_gtid_statements(server.dialect, first)[1] == "SET GLOBAL gtid_slave_pos='0-1-5'"


def test_a_server_whose_gtid_executed_exceeds_its_backup_is_not_modified(api: RunningApi) -> None:
    """The log has what the server counts, and its backup lacks."""
    hold(api.pair.n2)
    server = Loaded()
    server.read_executed_gtids = f"{SOURCE}:1-6"
    options = RecoveryOptions(recovery_target={"after": f"{SOURCE}:7"}, skipped_gtids=GtidSet(), backup=BACKUP)
    with AdminClient(api.url) as client:
        recovery = PointInTimeRecovery(client, server, options, report=print, shown=print)
        with pytest.raises(RestoredServerError, match=f"are not in its backup: {SOURCE}:5-6"):
            recovery.run()
    assert not server.asked


LOADED, TOLD = f"{OWN}:1-3", f"{SOURCE}:1-4"
RESET, UNSHOWN = "RESET BINARY LOGS AND GTIDS", f"--discard-gtids '{LOADED}'"


@pytest.mark.parametrize(
    ("executed", "rows", "backup", "discarded", "outcome"),
    [
        (LOADED, {}, DUMP, None, RESET),
        (LOADED, {"shop.orders": 40}, DUMP, None, "has 40 rows there, and 100 in the dump"),
        (TOLD, {"shop.orders": 40}, DUMP, None, "has 40 rows there, and 100 in the dump"),
        (LOADED, {"shop.users": None}, DUMP, LOADED, "it lacks shop.Users"),
        (LOADED, {"payroll.wages": 3}, DUMP, None, UNSHOWN),
        (LOADED, {}, BACKUP, None, UNSHOWN),
        (LOADED, {}, BACKUP, f"{OWN}:1-2", UNSHOWN),
        (LOADED, {}, BACKUP, LOADED, RESET),
        (LOADED, {}, replace(BACKUP, schemas=["crm"]), LOADED, "it lacks the schemas crm"),
        (f"{SOURCE}:1-2", {}, DUMP, None, f"--discard-gtids '{SOURCE}:1-2'"),  # a stale replica
    ],
)
def test_recovery_resets_the_target_servers_binlog_only_if_no_data_can_be_lost(
    api: RunningApi,
    executed: str,
    rows: dict[str, int | None],
    backup: BackupContents,
    discarded: str | None,
    outcome: str,
) -> None:
    hold(api.pair.n2)
    server = Loaded()
    server.read_executed_gtids, server.has_only_new_passwords = executed, False
    server.rows = {name: count for name, count in (server.rows | rows).items() if count}
    options = RecoveryOptions(
        recovery_target={"after": f"{SOURCE}:7"},
        skipped_gtids=GtidSet(),
        backup=backup,
        discardable_gtids=discarded and GtidSet.parse(discarded),
    )
    with AdminClient(api.url) as client:
        recovery = PointInTimeRecovery(client, server, options, report=print, shown=print)
        with pytest.raises(RestoredServerError) as ended:
            recovery.run()
    assert server.asked == ([RESET] if outcome == RESET else [])
    assert outcome == RESET or outcome in ended.value.explain()
    assert bool(recovery.verification.warnings) is (outcome == RESET and bool(discarded))
