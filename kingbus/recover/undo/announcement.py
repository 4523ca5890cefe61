"""Tells the cluster's event journal that an undo was applied."""

from contextlib import suppress
from typing import Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.api_types import AppliedUndo
from kingbus.base.errors import KingbusError
from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.recover.undo.reports import UndoReport
from kingbus.recover.undo.session import Session

REQUEST_SECONDS_MAX: Final = 5.0


def announce_undo(api: AdminClient, channel: str, session: Session, report: UndoReport) -> str:
    """Report a committed undo. Return a note if that fails, because the undo stands anyway."""
    tables = (each.table for each in report.tables if each.insert or each.delete or each.update)
    ends = dict.fromkeys(report.gtids[-1:] + report.gtids[:1])
    body: AppliedUndo = {
        "address": report.target,
        "transactions": len(report.gtids),
        "gtids": escape_and_truncate(" ... ".join(ends), 150),
        "tables": escape_and_truncate(", ".join(tables), 150),
        "rows": report.planned_row_count,
        "skipped": report.rows_changed_since_count,
    }
    with suppress(KingbusError):
        column = "''" if session.is_mariadb else "@@server_uuid"
        uuid, server_id = session.query_rows(f"SELECT {column}, @@server_id")[0]
        body["identity"] = derive_server_identity(uuid, server_id)
    try:
        api.post_events_undo(body, channel=channel, seconds=REQUEST_SECONDS_MAX)
    except KingbusError as error:
        return f"the undo is committed, but `kingbus events` may not show it: {error}"
    return ""
