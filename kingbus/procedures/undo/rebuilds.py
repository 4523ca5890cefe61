"""Finds evidence on the server that an ALTER TABLE has not copied its table.

Only a copy can change stored values. Appending to an ENUM needs none, but reordering it does.
"""

from kingbus.errors import KingbusError
from kingbus.mysql.versions import version_of
from kingbus.procedures.mistakes.log.timeline import Timeline
from kingbus.procedures.undo.session import Session
from kingbus.statements.statement import Table


def has_older_id(session: Session, table: Table, timeline: Timeline, point: int) -> bool:
    """Whether InnoDB numbered the table before one that is older than the statement at `point`.

    A copy gets the next number. The numbers outlast writes and restarts, but take PROCESS to see.
    """
    view = "innodb_tables" if _is_mysql_8(session) else "innodb_sys_tables"
    try:
        ids = dict(
            session.ask(
                "SELECT SUBSTRING_INDEX(name, '#', 1), MIN(table_id)"  # noqa: S608 - constants
                f" FROM information_schema.{view} WHERE name LIKE %s GROUP BY 1",
                (f"{table.schema}/%",),
            )
        )
    except KingbusError:
        return False
    if timeline.unseen or (own := ids.get(f"{table.schema}/{table.name}")) is None:
        return False
    start = timeline.ddl[point].header.timestamp
    older = session.ask(
        "SELECT table_name FROM information_schema.tables"
        " WHERE table_schema = %s AND UNIX_TIMESTAMP(create_time) <= %s",
        (table.schema, start),
    )
    # The times have whole seconds, and TRUNCATE gives a new number without a new time.
    since = [it.statement for at, it in enumerate(timeline.ddl) if at >= point or it.ended > start]
    return any(
        not any(each.may_name(Table(table.schema, name)) for each in since)
        for (name,) in older
        if ids.get(f"{table.schema}/{name}", 0) > own
    )


def has_older_write(
    session: Session, table: Table, timeline: Timeline, point: int, *, is_untouched: bool
) -> bool:
    """Whether InnoDB remembers a write from before the statement at `point`, as no copy does.

    A write in the statement's own second counts if the table `is_untouched` since, except in
    MySQL 5.7, which takes the copying for a write.
    """
    header = timeline.ddl[point].header
    if is_mysql_8 := _is_mysql_8(session):
        session.run("SET information_schema_stats_expiry = 0")
    end = header.timestamp + (1 if is_untouched and (is_mysql_8 or session.is_mariadb) else 0)
    return bool(
        session.ask(
            "SELECT 1 FROM information_schema.tables WHERE table_schema = %s AND table_name = %s"
            " AND engine = 'InnoDB' AND UNIX_TIMESTAMP(update_time) < %s AND @@server_id = %s",
            (table.schema, table.name, end, header.server_id),
        )
    )


def _is_mysql_8(session: Session) -> bool:
    """Whether the server is MySQL 8 or later."""
    return not session.is_mariadb and version_of(session.ask("SELECT VERSION()")[0][0]).series > (
        8,
    )
