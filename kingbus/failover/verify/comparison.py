"""Compares all tables and other objects of two servers, without asking a cluster."""

from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.progress import ProgressBarUpdate
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.shared.setup_site import RELAY_USER
from kingbus.failover.verify.catalog import Catalog
from kingbus.failover.verify.definitions import ListedTable, list_tables
from kingbus.failover.verify.objects import ObjectFinding, compare_objects
from kingbus.failover.verify.pair import ComparedServerPair, ReplicaLagError
from kingbus.failover.verify.tables import EQUAL, EXTRA, MISSING, NOT_COMPARED, TableComparison, TableComparisonResult
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError
from kingbus.mysql.servers.facts import DatabaseServerFacts
from kingbus.mysql.servers.privileges import SEE_REPLICATION, PrivilegeRequirement, PrivilegeRequirements
from kingbus.mysql.servers.read_facts import look
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.mysql.statements.statement import QualifiedTableName

REQUIRED_VERIFY_PRIVILEGES: Final[PrivilegeRequirements] = (
    PrivilegeRequirement(task_description="read all tables", both=("SELECT",)),
    *SEE_REPLICATION,
)
"""The MySQL privileges that `kingbus instance verify` needs on both compared servers. Without SELECT on `*.*`, a server
hides tables, and a missing table would go unnoticed.
"""
_TABLE_LISTING_PASSES_MAX: Final = 5
"""The maximum number of times that `kingbus instance verify` lists the servers' tables. The listing is repeated to find
tables that were created or renamed during the comparison.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifyOptions:
    """The options of `kingbus instance verify`, which compares the data of the server at `address` with the server at
    `reference_address`, or with the source if that is empty.
    """

    address: str
    account: OperatorAccount
    channel: str = ""
    reference_address: str = ""
    tables: str = ""


@dataclass(slots=True)
class VerifyReport:
    """The result of comparing two database servers' tables with `kingbus instance verify`.
    `recorded` is a sentence for the operator that says whether the relay cluster has stored the result.
    """

    address: str
    against: str
    tables: list[TableComparisonResult] = field(default_factory=list)
    objects: list[ObjectFinding] = field(default_factory=list)
    stays_suspect: bool = False
    """Whether `objects` keep a mark, although all tables are equal."""
    error: str = ""
    """The reason why the comparison of the two servers could not finish, or an empty string if it finished."""
    recorded: str = ""

    @property
    def is_equal(self) -> bool:
        return not self.error and all(each.verdict == EQUAL for each in self.tables)


class DataComparison:
    """One comparison with the server `against`. It blocks, and raises KingbusError only if it cannot begin."""

    def __init__(
        self, options: VerifyOptions, bar: ProgressBarUpdate, against: str, relay_user: str = RELAY_USER
    ) -> None:
        self._options = options
        self._bar = bar
        self._verdicts: dict[QualifiedTableName, TableComparisonResult] = {}
        self._names: dict[QualifiedTableName, list[QualifiedTableName]] = {}
        self._relay_user = relay_user
        self._report = VerifyReport(options.address, against)

    def run(self) -> VerifyReport:
        """Compare a replica with its primary."""
        with ExitStack() as stack:
            servers, facts = self._connect(stack)
            if not facts[1].is_writable:
                raise KingbusError(f"{facts[1].address} is read-only", hint="give --against the present primary")
            self._compare(ComparedServerPair(servers, servers[1], self._bar, GtidSet()), facts)
        self._report.recorded = "nothing was recorded, because no cluster was asked"
        return self._report

    def _connect(self, stack: ExitStack) -> tuple[list[AdminServerConnection], list[DatabaseServerFacts]]:
        servers = [
            stack.enter_context(closing(self._options.account.create_server_connection(address, seconds=30.0)))
            for address in (self._report.address, self._report.against)
        ]
        facts = [look(server, is_brief=True) for server in servers]
        self._check_servers_comparable(servers, facts)
        return servers, facts

    def _check_servers_comparable(self, servers: list[AdminServerConnection], facts: list[DatabaseServerFacts]) -> None:
        own, other = facts
        if own.uuid == other.uuid:
            what = f"the same server as {other.address}" if self._options.reference_address else "the source"
            hint = "name a replica; to list them: kingbus instance list"
            raise KingbusError(f"{own.address} is {what}, so there is nothing to compare its data with", hint=hint)
        if own.dialect.flavor != other.dialect.flavor:
            raise KingbusError(
                "a MySQL server cannot be compared with a MariaDB server, because they have no common GTID position"
            )
        for server in servers:
            server.require_privileges(REQUIRED_VERIFY_PRIVILEGES)
            if server.variables(["gtid_mode"]).get("gtid_mode", "ON") != "ON":
                raise KingbusError(
                    f"{server.address} has no GTIDs, which a comparison needs", hint=SWITCH_GTIDS_ON_HINT
                )

    def _compare(self, pair: ComparedServerPair, facts: list[DatabaseServerFacts]) -> None:
        try:
            self._compare_all_tables(pair)
            self._compare_objects(pair)
            # Wait once more until replication has caught up, to notice a replica whose SQL thread has stopped with
            # an error on a row that the comparison found equal.
            pair.catch_up()
            if [it.query_start_time() for it in pair.servers] != [it.started for it in facts]:
                self._report.error = "a server was restarted during the comparison"
        except (ServerError, ReplicaLagError) as error:
            self._report.error = str(error)
        finally:
            pair.close()
        self._report.tables = list(self._verdicts.values())

    def _compare_all_tables(self, pair: ComparedServerPair) -> None:
        """Compare every selected table between the two servers. Then list the tables again, and compare any table that
        was created or replaced during the comparison.
        """
        verdicts, total = self._verdicts, 0
        compared: dict[QualifiedTableName, ListedTable] = {}
        for _ in range(_TABLE_LISTING_PASSES_MAX):
            due = {
                table: (names, listing)
                for table, (names, listing) in self._list_tables_to_compare(pair).items()
                if table not in verdicts or (verdicts[table].verdict == EQUAL and compared[table] != listing)
            }
            if not due:
                return
            total += sum(listing.rows for _, listing in due.values())
            self._bar(total=total)
            verdicts |= {
                it: TableComparisonResult(str(it), NOT_COMPARED, "the run ended early, before this table was compared")
                for it in due
            }
            for table, (names, listing) in due.items():
                self._bar(description=str(table))
                verdict = TableComparison(pair, names, self._bar).run()
                if verdict is None:
                    del verdicts[table]
                else:
                    verdicts[table], compared[table] = verdict, listing
                    self._names[table] = names

    def _compare_objects(self, pair: ComparedServerPair) -> None:
        self._bar(description="accounts, definitions, indexes and stored programs")
        folds = _read_case_folding(pair)
        own, other = (server.get_sql_dialect().version for server in pair.servers)
        shared = [
            self._names[table] for table, result in self._verdicts.items() if result.verdict not in {MISSING, EXTRA}
        ]
        catalogs = [
            Catalog(
                server=server,
                tables={names[at] for names in shared},
                relay_user=self._relay_user,
                is_mixed=own != other or folds[0] != folds[1],
                folds_case=any(folds),
            )
            for at, server in enumerate(pair.servers)
        ]
        self._report.objects.extend(compare_objects(pair, catalogs, only_of_tables=bool(self._options.tables)))

    def _list_tables_to_compare(
        self, pair: ComparedServerPair
    ) -> dict[QualifiedTableName, tuple[list[QualifiedTableName], ListedTable]]:
        """List the tables of both servers that match `--tables`. Each table maps to its name on each server, which may
        differ in letter case, and to the reference server's metadata for it.
        """
        folds = _read_case_folding(pair)
        own, other = map(list_tables, pair.servers)
        twins = {_lowercase_table_name(table): table for table in own} if any(folds) else {}
        found = {}
        for table, listing in other.items():
            twin = table if table in own else twins.get(_lowercase_table_name(table), table)
            own.pop(twin, None)
            found[table] = [twin, table], listing
        found |= {table: ([table, table], ListedTable()) for table in own}
        if self._options.tables:
            patterns = TablePatterns.parse(self._options.tables, ignore_case=any(folds))
            unmatched = patterns.inclusions_without_match((it.schema, it.name) for it in found)
            if unmatched and not self._verdicts:
                raise KingbusError(f"--tables: no table matches {escape_and_truncate(', '.join(unmatched), 300)}")
            found = {it: found[it] for it in found if patterns.most_specific_pattern(it.schema, it.name)}
        return dict(sorted(found.items(), key=lambda item: str(item[0])))


def _read_case_folding(pair: ComparedServerPair) -> list[bool]:
    return [bool(it.rows("SELECT @@lower_case_table_names")[0][0]) for it in pair.servers]


def _lowercase_table_name(table: QualifiedTableName) -> QualifiedTableName:
    return QualifiedTableName(table.schema.lower(), table.name.lower())
