"""Implements `kingbus source rejoin --rewind`: reverts the row changes of a former source's unreplicated transactions,
and removes their GTIDs from that server.

Rows and GTIDs cannot change in one transaction, and removing a GTID requires resetting all GTIDs. So the transaction
that reverts the rows also records the pending GTID reset in the table `kingbus_rewind.pending`, from which a later
command can finish an interrupted run. None of this is written to the binlog.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.failover.rejoin.options import RewindCannotRestoreDataError
from kingbus.failover.rejoin.sets import (
    SharedAndUnreplicatedGtids,
    format_gtid_binlog_state,
    has_no_writes_since_rewind,
)
from kingbus.failover.shared import statements
from kingbus.failover.shared.old_source import OldSourceController
from kingbus.mysql.binlog.errors import MalformedEventError
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.binlog.mariadb_gtid import MariadbGtidPosition
from kingbus.mysql.rows.errors import NotReproducibleInSqlError
from kingbus.mysql.servers.dialect import quoted
from kingbus.mysql.servers.errors import ServerError, ServerRefusedError
from kingbus.mysql.servers.server import AdminServerConnection, OperatorAccount
from kingbus.recover.mistakes.errors import UndoRefusedError
from kingbus.recover.mistakes.log.mistakes import UnwantedTransactions
from kingbus.recover.mistakes.selection import TransactionSelection
from kingbus.recover.undo.plans import UndoOptions
from kingbus.recover.undo.reports import UndoReport
from kingbus.recover.undo.runner import TransactionUndoRunner
from kingbus.recover.undo.session import DUPLICATE_KEY_ERROR_CODES, MISSING_PARENT_ERROR_CODES, Session

REWIND_SCHEMA_NAME: Final = "kingbus_rewind"
_PENDING_REWIND_TABLE: Final = f"{REWIND_SCHEMA_NAME}.pending"
_SLOW_STATEMENT_SECONDS_MAX: Final = 600.0
_HAS_CHILD, _NO_DEFINER, _SIGNAL, _CHECKS = 1451, 1449, 1644, (3819, 4025)
_ROW_REJECTED_ERROR_CODES: Final = (
    DUPLICATE_KEY_ERROR_CODES | MISSING_PARENT_ERROR_CODES | {_HAS_CHILD, _NO_DEFINER, _SIGNAL, *_CHECKS}
)
"""The MySQL error codes with which a constraint or trigger rejects a row that is being restored on a former source.
Retrying would not help, so the server needs a fresh copy of the data.
"""


def has_unfinished_rewind(server: AdminServerConnection) -> bool:
    """Return whether an earlier `kingbus source rejoin --rewind` was interrupted on this server, as shown by its
    leftover schema `kingbus_rewind`.
    """
    return (REWIND_SCHEMA_NAME,) in server.rows("SHOW DATABASES")


def undo_unreplicated_transactions(
    account: OperatorAccount, old: OldSourceController, split: SharedAndUnreplicatedGtids, mistake: UnwantedTransactions
) -> int:
    """Undo the server's unreplicated transactions, remove their GTIDs, and return the number of changed rows.

    The server is read-only before and after. Raises RewindCannotRestoreDataError and ServerError.
    """
    sets = f"{quoted(str(split.shared_gtids))}, {quoted(str(split.unreplicated_gtids))}"
    note = f"INSERT INTO {_PENDING_REWIND_TABLE} VALUES (1, {sets})"  # noqa: S608
    report = UndoReport(target=old.address)
    with exclusive_unlogged_session(old) as server:
        server.ask(f"CREATE DATABASE IF NOT EXISTS {REWIND_SCHEMA_NAME}")
        server.ask(
            f"CREATE TABLE IF NOT EXISTS {_PENDING_REWIND_TABLE}"
            " (id INT PRIMARY KEY, kept LONGTEXT, own LONGTEXT) ENGINE = InnoDB"
        )
        try:
            _undo_row_changes(account, mistake, note, report)
        except KingbusError:
            if report.applied is False:
                # Ignore a failure to drop the schema `kingbus_rewind`, which only tracks the progress of this undo. The
                # next `kingbus source rejoin --rewind` drops it.
                with suppress(ServerError):
                    server.ask(f"DROP DATABASE {REWIND_SCHEMA_NAME}")
            raise
        # The undo transaction normally also inserts the row that records the pending GTID reset. If the row changes
        # cancelled each other out, no such transaction ran, so insert the row now.
        if not report.applied:
            server.ask(note)
        _reset_binlog_to_kept_gtids(old, split)
    return report.planned_row_count


def finish_interrupted_rewind(old: OldSourceController) -> bool:
    """Finish an interrupted `kingbus source rejoin --rewind` by removing the GTIDs of the transactions whose rows were
    already undone. Return False if the interrupted command had not changed any row.

    Raises RewindCannotRestoreDataError if the server has committed something since the interruption.
    """
    with exclusive_unlogged_session(old) as server:
        # Read with FOR UPDATE, so that the query waits for any COMMIT of the interrupted `--rewind` command that the
        # server is still processing.
        read = f"SELECT kept, own FROM {_PENDING_REWIND_TABLE} FOR UPDATE"  # noqa: S608
        has_table = server.rows(f"SHOW TABLES FROM {REWIND_SCHEMA_NAME}")
        if not (has_table and (notes := server.rows(read, seconds=_SLOW_STATEMENT_SECONDS_MAX))):
            server.ask(f"DROP DATABASE {REWIND_SCHEMA_NAME}")
            return False
        kept, own = map(GtidSet.parse, notes[0])
        _reset_binlog_to_kept_gtids(old, SharedAndUnreplicatedGtids(shared_gtids=kept, unreplicated_gtids=own))
    return True


def clear_global_tx_read_only(old: OldSourceController) -> None:
    """Revert SET GLOBAL TRANSACTION READ ONLY, which would stop the replication SQL thread. Call this only after
    read_only has been switched on.

    Existing sessions would stay read-only even after a later promotion, so on MySQL they are killed. On MariaDB they
    are kept, because nothing else prevents them from writing.
    """
    server = old.server
    dialect = server.get_sql_dialect()
    variable = "transaction_read_only" if dialect.supports_set_persist else "tx_read_only"
    if int(server.rows(f"SELECT @@GLOBAL.{variable}")[0][0]):
        server.ask("SET GLOBAL TRANSACTION READ WRITE")
        if not dialect.is_mariadb:
            old.kill_other_sessions()


def _undo_row_changes(account: OperatorAccount, mistake: UnwantedTransactions, note: str, report: UndoReport) -> None:
    options = UndoOptions(
        transaction_selection=TransactionSelection(),
        applies_changes=True,
        skips_changed_rows=False,
        accepted_risk_options=frozenset(),
        limit=3,
        extra_statements=(note,),
    )
    session = Session(Address.parse(report.target), user=account.user, password=account.password)
    try:
        with closing(session), closing(TransactionUndoRunner(session, options, report)) as undo:
            session.run("SET sql_log_bin = 0", "SET SESSION TRANSACTION READ WRITE")
            undo.planner.plan_unreplicated_undo(mistake)
            undo.run(lambda **_: None)
    except (UndoRefusedError, NotReproducibleInSqlError, MalformedEventError) as error:
        raise RewindCannotRestoreDataError(str(error)) from error
    except ServerRefusedError as error:
        if error.code in _ROW_REJECTED_ERROR_CODES:
            raise RewindCannotRestoreDataError(
                f"the server does not take its former rows back, because a constraint or trigger rejects them: {error}"
            ) from error
        raise
    except (OSError, sqlite3.Error) as error:
        hint = "set TMPDIR to a directory with room"
        raise KingbusError(f"a temporary file: {error}", hint=hint) from error


def _reset_binlog_to_kept_gtids(old: OldSourceController, split: SharedAndUnreplicatedGtids) -> None:
    """Remove the GTIDs of the undone transactions from a former source, by deleting its binary log and setting its GTID
    state to `split.kept`. No transaction is lost, because the relay has the replicated transactions of that log.
    """
    # Make the server read-only before resetting its binlog, because a concurrent commit would keep its rows but lose
    # its GTID.
    dialect = old.force_read_only().dialect
    server, kept = old.server, split.shared_gtids
    variable = "gtid_binlog_state" if dialect.is_mariadb else "gtid_executed"
    logged = GtidSet.parse(server.rows(f"SELECT @@GLOBAL.{variable}")[0][0])
    if not has_no_writes_since_rewind(split, logged, is_mariadb=dialect.is_mariadb):
        raise RewindCannotRestoreDataError(
            "the server committed a new transaction while its unreplicated transactions were being undone"
        )
    server.ask(dialect.reset_binary_logs_statement, seconds=_SLOW_STATEMENT_SECONDS_MAX)
    old.release_global_read_lock()
    if not dialect.is_mariadb:
        server.ask("SET GLOBAL super_read_only = OFF")
    # Clear the list of undone GTIDs in the progress table. The server's next commit reuses the first of those GTIDs,
    # and a resumed `--rewind` must not mistake that commit for an undone transaction.
    server.ask(f"UPDATE {_PENDING_REWIND_TABLE} SET own = ''")  # noqa: S608
    if dialect.is_mariadb:
        server.ask(f"SET GLOBAL gtid_binlog_state = {quoted(format_gtid_binlog_state(kept))}")
        server.ask(f"SET GLOBAL gtid_slave_pos = {quoted(str(MariadbGtidPosition.from_gtid_set(kept)))}")
    else:
        server.ask(f"SET GLOBAL gtid_purged = {quoted(str(kept))}")
    server.ask(f"DROP DATABASE {REWIND_SCHEMA_NAME}")


@contextmanager
def exclusive_unlogged_session(old: OldSourceController) -> Iterator[AdminServerConnection]:
    """Let only this session write to a former source, with binary logging off, for the duration of the block.

    Switching `super_read_only` off lets all administrators write, and some applications log in as administrators. So
    all other sessions are killed, and new sessions are made read-only. On MariaDB they stay read-only until the server
    replicates from the relay.
    """
    state = old.force_read_only()
    server = old.server
    if state.runs_events:
        server.ask(statements.set_event_scheduler_statement("OFF"))
    server.ask("SET GLOBAL TRANSACTION READ ONLY")
    try:
        old.kill_other_sessions()
        old.release_global_read_lock()
        if statements.is_super_read_only(state):
            server.ask("SET GLOBAL super_read_only = OFF")
        server.execute_statements(["SET sql_log_bin = 0", "SET SESSION TRANSACTION READ WRITE"])
        yield server
    finally:
        old.force_read_only()
        old.release_global_read_lock()
        # On MySQL, revert SET GLOBAL TRANSACTION READ ONLY, which is no longer needed now that `super_read_only` is on
        # again.
        if not state.dialect.is_mariadb:
            clear_global_tx_read_only(old)
        if state.runs_events:
            old.server.ask(statements.set_event_scheduler_statement("ON"))
