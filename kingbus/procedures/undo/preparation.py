"""Reads what an undo needs from the log and the catalogue, before any row is compared."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import chain
from typing import IO

from kingbus.binlog.header import EventHeader
from kingbus.errors import KingbusError
from kingbus.procedures.progress import Update, phase
from kingbus.procedures.undo import hazards, rights, triggers
from kingbus.procedures.undo.added_columns import added_at_end, without_additions
from kingbus.procedures.undo.checks import Checks
from kingbus.procedures.undo.errors import RefusedError
from kingbus.procedures.undo.history import (
    Ddl,
    Found,
    History,
    alteration,
    check_unaltered,
    time_of,
)
from kingbus.procedures.undo.log.decoders import Decoders
from kingbus.procedures.undo.log.later_log import LaterLog
from kingbus.procedures.undo.log.logged_tables import LoggedTable
from kingbus.procedures.undo.log.mistakes import Mistake
from kingbus.procedures.undo.plans import Plan, UndoOptions
from kingbus.procedures.undo.reports import UndoReport
from kingbus.procedures.undo.session import Session
from kingbus.procedures.undo.shadow_tables import ShadowTables
from kingbus.procedures.undo.shapes import Catalogue, Shape
from kingbus.procedures.undo.table_work import TableWork
from kingbus.rows.definitions import Definition
from kingbus.rows.errors import InexactError
from kingbus.statements.statement import DELETE, Table
from kingbus.texts import plain


class Preparation:
    """Fills the plan and the report."""

    def __init__(
        self, session: Session, options: UndoOptions, report: UndoReport, plan: Plan
    ) -> None:
        self._session = session
        self._options = options
        self._report = report
        self._plan = plan
        self._checks = Checks(session, options, report, plan)
        self._added: dict[Table, int] = {}

    def prepare(self, history: History, file: IO[bytes], bar: Update) -> None:
        """Read the transactions into `file`, and the definitions of their tables."""
        session, report = self._session, self._report
        executed = session.executed()
        lacking = history.lacking(executed, is_mariadb=session.is_mariadb)
        selected = history.select(self._options.selection, report.selection, lacking)
        found = {transaction["gtid"]: transaction for transaction in selected}
        report.gtids = list(reversed(found))
        self._checks.check_server(list(found.values()), executed)
        mistake = Mistake(file)
        size = sum(transaction["size"] for transaction in found.values())
        history.read(list(found.values()), mistake, phase(bar, "reading the log", size))
        self._plan.own_size = mistake.spool.size
        self._check_rows(found, mistake)
        # Read before the search for DDL, and again under lock, so that no change slips between.
        catalogue = Catalogue(session.ask, session.grants(), is_mariadb=session.is_mariadb)
        report.warnings += ShadowTables(mistake, catalogue, session.ask).leave_out({})
        shapes = self._shapes(catalogue, list(mistake.uses))
        journals = triggers.journals(shapes, mistake.uses)
        report.warnings += [
            f"the rows that the mistake added to {table} stay, since triggers add the opposite ones"
            for table in sorted(journals, key=str)
        ]
        shapes = [shape for shape in shapes if shape.table not in journals]
        mistake.uses = {table: use for table, use in mistake.uses.items() if table not in journals}
        executed = session.executed()
        lacking = lacking or history.lacking(executed, is_mariadb=session.is_mariadb)
        firsts = {table: found[use.gtids[0]] for table, use in mistake.uses.items()}
        ddl, unseen = history.later_ddl(found[report.gtids[-1]], executed)
        parents = (key.parent for shape in shapes for key in shape.parents)
        statements = history.read_ddl(ddl, {table.schema for table in chain(firsts, parents)})
        self._added = added_at_end(catalogue, shapes, statements)
        statements = without_additions(statements, self._added)
        # Rows that new lists of partitions have dropped are missed like any others, and named.
        statements = [(found, each) for found, each in statements if not each.only_reorganizes]
        check_unaltered(firsts, statements)
        schemas = {t.schema for t, use in mistake.uses.items() if DELETE in use.cascading}
        for transaction, statement in statements:
            self._plan.of_ddl += hazards.of_later_ddl(transaction["gtid"], statement, schemas)
        if lacking or unseen:
            unseen = unseen or f"the relay lacks {plain(str(lacking), 200)}"
            report.warnings.append(
                f"{unseen}, so later DDL and changes of keys may have gone unnoticed"
            )
        later = LaterLog(mistake, (key for shape in shapes for key in shape.parents))
        if hazards.VALUES_ONLY not in self._options.accepted:
            history.read_later(found[report.gtids[-1]], later, bar)
            own = list(found.values())
            self._plan.is_written_since = partial(
                history.is_written_by_others, own=own, executed=executed
            )
            later.check_detours(catalogue)
            later.is_whole = not unseen
            later.unread |= _altered_parents(shapes, firsts, statements)
        self._plan.size = mistake.spool.size
        self._plan.is_first = later.excludes_undo
        for table, first in firsts.items():
            known = [
                first,
                *(transaction for transaction in ddl if str(table) in transaction["tables"]),
            ]
            if self._is_newer(table, max(map(time_of, known))):
                stamp = EventHeader.decode(next(mistake.runs(table)).events[0]).timestamp
                self._doubt_age(table, first, stamp, history, is_log_whole=not unseen)
        self._add_tables(catalogue, shapes, mistake, later)

    def prepare_last(self, mistake: Mistake) -> None:
        """Take the server's last transactions, which only its own binary log has."""
        session = self._session
        catalogue = Catalogue(session.ask, session.grants(), is_mariadb=session.is_mariadb)
        shapes = self._shapes(catalogue, list(mistake.uses))
        later = LaterLog(mistake, (key for shape in shapes for key in shape.parents))
        later.is_whole = self._plan.is_last = True
        self._plan.own_size = self._plan.size = mistake.spool.size
        self._add_tables(catalogue, shapes, mistake, later)

    def _add_tables(
        self, catalogue: Catalogue, shapes: Sequence[Shape], mistake: Mistake, later: LaterLog
    ) -> None:
        session, report = self._session, self._report
        self._plan.catalogue = catalogue
        decoders = Decoders(
            _columns(catalogue, shapes, later), self._added, is_mariadb=session.is_mariadb
        )
        for number, shape in enumerate(reversed(shapes)):
            logged = LoggedTable(mistake, later, shape, decoders, session.ask, self._options.limit)
            report.warnings += _of_added_columns(catalogue, logged)
            self._plan.tables.append(TableWork(session, logged, number, self._checks.permit))
            report.triggers += [
                f"trigger {trigger.name} on {trigger.kind.upper()} of {shape.table}"
                for trigger in shape.triggers
            ]
        keys = (key for shape in shapes for key in (*shape.children, *shape.parents))
        report.cascades = sorted({str(key) for key in keys if key.may_change_rows})
        if not catalogue.grants.allow("SELECT"):
            report.warnings.append(
                "foreign keys of tables that this user cannot see are not checked"
            )

    def _shapes(self, catalogue: Catalogue, tables: Sequence[Table]) -> list[Shape]:
        """Read the definitions, and check the privileges on all tables but sequences."""
        try:
            shapes = list(filter(None, map(catalogue.shape, tables)))
        except KingbusError:
            self._session.require(rights.ALWAYS, tables)  # a table may only be hidden
            raise
        self._session.require(rights.ALWAYS, [shape.table for shape in shapes])
        return shapes

    def _check_rows(self, found: Mapping[str, Found], mistake: Mistake) -> None:
        with_rows = {gtid for use in mistake.uses.values() for gtid in use.gtids}
        if empty := [gtid for gtid in found if gtid not in with_rows]:
            text = f"there are no rows in {plain(', '.join(empty), 200)}"
            hint = "those of an XA COMMIT have the GTID that `kingbus binlog find --table` shows"
            if not with_rows:
                raise KingbusError(text, hint=hint)
            self._report.warnings.append(f"{text} ({hint})")

    def _is_newer(self, table: Table, moment: datetime) -> bool:
        """The log lacks DDL that ran with sql_log_bin off, so the server is asked too."""
        return bool(
            self._session.ask(
                "SELECT 1 FROM information_schema.tables WHERE table_schema = %s"
                " AND table_name = %s AND UNIX_TIMESTAMP(create_time) > %s",
                (table.schema, table.name, moment.timestamp() + 1),
            )
        )

    def _doubt_age(
        self, table: Table, first: Found, stamp: int, history: History, *, is_log_whole: bool
    ) -> None:
        """A table's age proves nothing after SET timestamp, or on a server copied since."""
        uptime = int(self._session.ask("SHOW GLOBAL STATUS LIKE 'Uptime'")[0][1])
        now, server_id = self._session.ask("SELECT UNIX_TIMESTAMP(), @@server_id")[0]
        is_explained = stamp < now - uptime - 1 and (
            stamp < history.created[first["file"]] or server_id != first["server_id"]
        )
        text = f"{table} was created or altered since, and the log does not show how"
        if is_log_whole and is_explained:
            self._report.warnings.append(f"by its time, {text}")
        else:
            does = "goes on, if you know that its columns and their order are the same"
            self._plan.of_ddl.append(hazards.Hazard(text, hazards.ASSUME_UNALTERED, does))


def _of_added_columns(catalogue: Catalogue, logged: LoggedTable) -> list[str]:
    """A warning if deleted rows lack values. Raises RefusedError if no default can stand in."""
    table = logged.shape.table
    names = [logged.columns[at].name for at in logged.added]
    if not names or DELETE not in logged.use.kinds:
        return []
    computed = catalogue.computed_defaults(table)
    for name in names:
        if name.lower() in computed:
            raise RefusedError(
                f"{table} was altered since: its new column {name} has a default that is computed"
            )
    return [
        f"rows of {table} come back with the default in what was added since: {', '.join(names)}"
    ]


def _altered_parents(
    shapes: Iterable[Shape], firsts: Mapping[Table, Found], ddl: Ddl
) -> dict[Table, str]:
    """Their row events may have another name or other columns, or not show all of their rows."""
    return {
        key.parent: f"it {text}"
        for shape in shapes
        for key in shape.parents
        if (text := alteration(key.parent, firsts[shape.table], ddl))
    }


def _columns(
    catalogue: Catalogue, shapes: Iterable[Shape], later: LaterLog
) -> dict[Table, Sequence[Definition]]:
    """Those of the mistake's tables, and of the parents that have changed since."""
    columns = {shape.table: shape.columns for shape in shapes}
    for table in filter(later.has_rows_of, later.tables.keys() - columns.keys()):
        try:
            columns[table] = catalogue.columns(table)
        except InexactError as error:
            later.unread[table] = str(error)
    return columns
