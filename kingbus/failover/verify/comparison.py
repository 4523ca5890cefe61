"""Compares all tables and other objects of two servers, without asking a cluster.

Besides rows, they have accounts, grants, definitions of tables, indexes and stored programs. A finding about those
names the attributes that differ and never their values, which may be secret.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT
from kingbus.base.inputs.table_patterns import TablePatterns
from kingbus.base.progress import ProgressBarUpdate
from kingbus.base.texts import escape_and_truncate
from kingbus.failover.shared.setup_site import RELAY_USER
from kingbus.failover.verify.catalog import (
    HIDDEN,
    PRINTED_SQL,
    Attributes,
    Catalog,
    Objects,
    read_accounts,
    read_grants,
)
from kingbus.failover.verify.definitions import ListedTable, list_tables
from kingbus.failover.verify.pair import ComparedServerPair, ReplicaLagError
from kingbus.failover.verify.table_rules import read_table_rules
from kingbus.failover.verify.tables import (
    DIFFERENT,
    EQUAL,
    EXTRA,
    MISSING,
    NOT_COMPARED,
    TableComparison,
    TableComparisonResult,
)
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.servers.errors import ServerError, ServerRefusedError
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

DEFINITION: Final = "definition"
"""The kind of a finding about a table's defaults, constraints, partitioning or options."""

_READS_TO_PROVE_DIFFERENCE: Final = 4
_READS_MAX: Final = 10
_PAUSE_SECONDS: Final = 0.03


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


@dataclass(frozen=True, slots=True)
class ObjectFinding:
    """An object that is not known to be equal. The name `*` stands for all of its kind."""

    kind: str
    name: str
    verdict: str
    reason: str = ""


@dataclass(frozen=True, slots=True)
class _Kind:
    name: str
    read: Callable[[Catalog], Objects]
    privilege: str = "SELECT"
    """The privilege on `*.*` without which a server silently hides such objects."""
    is_of_table: bool = False


_KINDS: Final = (
    _Kind("account", read_accounts),
    _Kind("grant", read_grants),
    _Kind(DEFINITION, read_table_rules, is_of_table=True),
    _Kind("index", Catalog.read_indexes, is_of_table=True),
    _Kind("trigger", Catalog.read_triggers, "TRIGGER", is_of_table=True),
    _Kind("routine", Catalog.read_routines),
    _Kind("view", Catalog.read_views),
    _Kind("event", Catalog.read_events, "EVENT"),
)


def compare_objects(
    pair: ComparedServerPair, catalogs: Sequence[Catalog], *, only_of_tables: bool
) -> Iterator[ObjectFinding]:
    """Yield the objects that differ or cannot be compared.

    Raises ServerConnectionLostError and ReplicaLagError.
    """
    grants = {server.address: server.read_current_user_grants() for server in pair.servers}
    for kind in _KINDS:
        if only_of_tables and not kind.is_of_table:
            continue
        if blind := [at for at, held in grants.items() if not held.has_privilege(kind.privilege)]:
            reason = f"the user lacks {kind.privilege} ON *.* at {' and '.join(blind)}"
            yield ObjectFinding(kind.name, "*", NOT_COMPARED, reason)
        else:
            yield from _compare_kind(pair, catalogs, kind)


def judge_object(own: Attributes | None, other: Attributes | None, *, is_mixed: bool) -> tuple[str, str]:
    """Return the verdict and its reason for one object. None means that a server lacks it."""
    if own is None or other is None:
        return (EQUAL if own is other else MISSING if own is None else EXTRA), ""
    common = own.keys() & other.keys()
    hidden = {name for name in common if HIDDEN in (own[name], other[name])}
    differing = sorted(name for name in common - hidden if own[name] != other[name])
    if is_mixed and differing == [PRINTED_SQL]:
        return NOT_COMPARED, "the SQL text differs, perhaps only in how each server prints it"
    if differing:
        return DIFFERENT, f"differs in {', '.join(differing)}"
    if hidden:
        needed = "SHOW VIEW" if PRINTED_SQL in hidden else "SELECT"
        return NOT_COMPARED, f"the user needs {needed} on all schemas to see the definition"
    return EQUAL, ""


def _compare_kind(pair: ComparedServerPair, catalogs: Sequence[Catalog], kind: _Kind) -> list[ObjectFinding]:
    """Read all objects of a kind until each was equal once, or has stayed the same for too long.

    The servers catch up before each read, so lag cannot explain a difference that stays.
    """
    unequal: dict[str, tuple[Attributes | None, Attributes | None]] | None = None
    repeats: dict[str, int] = {}
    is_mixed, refusals = catalogs[0].is_mixed, 0
    for number in range(_READS_MAX):
        time.sleep(_PAUSE_SECONDS * number)
        pair.catch_up()
        try:
            own, other = map(kind.read, catalogs)
        except ServerRefusedError as error:
            if (refusals := refusals + 1) == _READS_TO_PROVE_DIFFERENCE:
                return [ObjectFinding(kind.name, "*", NOT_COMPARED, str(error))]
            continue
        before = unequal or {}
        unequal = {
            name: (own.get(name), other.get(name))
            for name in (sorted(own | other) if unequal is None else unequal)
            if judge_object(own.get(name), other.get(name), is_mixed=is_mixed)[0] != EQUAL
        }
        repeats = {it: repeats[it] + 1 if before.get(it) == unequal[it] else 1 for it in unequal}
        if all(count >= _READS_TO_PROVE_DIFFERENCE for count in repeats.values()):
            break
    return [
        ObjectFinding(kind.name, name, *judge_object(*both, is_mixed=is_mixed))
        if repeats[name] >= _READS_TO_PROVE_DIFFERENCE
        else ObjectFinding(kind.name, name, NOT_COMPARED, "it keeps changing")
        for name, both in (unequal or {}).items()
    ]
