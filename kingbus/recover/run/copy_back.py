"""Builds the mysqldump and mysql commands with which the operator copies recovered tables from the restored server back
to the source, and warns of data that such a copy would lose.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from kingbus.admin.api.client import AdminClient
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.table_patterns import TablePatterns, exact_table_pattern
from kingbus.base.texts import quote_shell_word, quote_sql_identifier
from kingbus.mysql.binlog.gtid import GtidSet
from kingbus.mysql.statements.statement import CHANGE_KIND_DDL, QualifiedTableName
from kingbus.recover.mistakes.finding import search_binlog
from kingbus.recover.mistakes.history import StoredBinlogApiClient, format_table_search_parameter
from kingbus.recover.plan.roll_forward import find_missing_gtids
from kingbus.recover.run.checks import format_first_names
from kingbus.recover.run.selection import format_only_option, is_table_selected
from kingbus.recover.run.target import RestoredServer
from kingbus.recover.run.warnings import relay_behind_source_warning
from kingbus.recover.search.limits import may_have_missed, read_search_warning_codes
from kingbus.recover.search.question import format_transaction_gtids, transactions

_DUMP_HISTORY_SINCE_VERSION: Final = (10, 11)
_LATER_DDL_MAX: Final = 100
_NAME_CHARS_MAX: Final = 64


def select_renames_for_copy_back(
    renamed: Mapping[QualifiedTableName, QualifiedTableName],
    tables: Collection[QualifiedTableName],
    only: Sequence[str],
) -> dict[QualifiedTableName, QualifiedTableName]:
    """Of the tables that the source renamed after the recovery's target time (`renamed`), select those that should be
    copied back to the source under their new names.

    A table that the operator listed in `--only` by its old name keeps that name, because the rename itself may be the
    accident.
    """
    asked = TablePatterns.from_patterns(only, ignore_case=True)
    kept = {table for table in tables if table not in renamed or is_table_selected(asked, table)}
    return {old: new for old, new in renamed.items() if not is_table_selected(asked, old) and new not in kept}


def _plan_rename_table_pairs(
    renamed: Mapping[QualifiedTableName, QualifiedTableName], tables: Collection[QualifiedTableName]
) -> list[tuple[QualifiedTableName, QualifiedTableName]]:
    """List the (old name, new name) pairs of a RENAME TABLE statement that performs the renames in `renamed`.

    If one of the existing `tables` already has a new name, that table is first moved to a temporary name.
    """
    aside = {
        new: QualifiedTableName(new.schema, f"_kingbus_aside_{number}")
        for number, new in enumerate(renamed.values())
        if new in tables
    }
    return [*aside.items(), *((aside.get(old, old), new) for old, new in renamed.items())]


def _rename_tables_sql(steps: Sequence[tuple[QualifiedTableName, QualifiedTableName]], schemas: Collection[str]) -> str:
    absent = sorted({new.schema for _, new in steps}.difference(schemas))
    creates = "".join(f"CREATE DATABASE IF NOT EXISTS {quote_sql_identifier(name)}; " for name in absent)
    pairs = ", ".join(f"{old.sql} TO {new.sql}" for old, new in steps)
    return f"SET sql_log_bin=0; {creates}RENAME TABLE {pairs}"


def may_have_newer_rows(
    api: AdminClient, channel: str, tables: Collection[QualifiedTableName], *, end: str, mistake: str
) -> bool:
    """Tell whether a transaction other than the `mistake` may have written to `tables` after the GTID set `end`."""
    lines: list[Mapping[str, Any]] = []
    try:
        if relay_behind_source_warning(api.get_binlog_syncer_status(channel=channel)):
            return True
        received = StoredBinlogApiClient(api, channel).fetch_received_gtids()
        later = find_missing_gtids(GtidSet.parse(end), received).subtract(transactions(mistake))
        given = {"gtid": format_transaction_gtids(later), "table": format_table_search_parameter(tables)}
        last = search_binlog(api, channel, given, lines.append, limit=_LATER_DDL_MAX) if later else None
    except KingbusError:
        return True
    hits = [line["found"] for line in lines if "found" in line]
    if any(hit["rows"] or hit["kind"] != CHANGE_KIND_DDL for hit in hits):
        return True
    return last is not None and (last["is_cut"] or may_have_missed(read_search_warning_codes(last), given))


def build_copy_back_commands(
    tables: Sequence[QualifiedTableName],
    restored: RestoredServer,
    source: Address,
    renamed: Mapping[QualifiedTableName, QualifiedTableName],
    *,
    is_aside: bool,
) -> Iterator[str]:
    """Yield shell commands that dump the recovered `tables` from the restored server and load them into the source, one
    schema at a time.

    `renamed` maps the old names of tables that the source has since renamed to their new names, under which they are
    copied. With `is_aside`, they go into a new schema, and replace nothing.
    """
    is_mariadb = restored.dialect.is_mariadb
    dump, client = ("mariadb-dump", "mariadb") if is_mariadb else ("mysqldump", "mysql")
    # Dump without GTID_PURGED on MySQL. The source would refuse to set it, and such a dump also disables binary
    # logging, so the loaded rows would not reach the replicas.
    options = "--single-transaction" if is_mariadb else "--single-transaction --set-gtid-purged=OFF"
    if (
        restored.list_system_versioned_tables().intersection(tables)
        and restored.dialect.version >= _DUMP_HISTORY_SINCE_VERSION
    ):
        options += " --dump-history"
    if is_aside:
        # A trigger's text may name the original schema.
        options += " --skip-triggers"

    def login(address: Address) -> str:
        # Force TCP, because for the host `localhost` the MySQL clients would ignore the port and connect to the default
        # server's socket.
        place = f"--protocol=TCP --host={quote_shell_word(address.host)} --port={address.port}"
        return f"{place} --user={quote_shell_word(restored.user)} -p"

    def rename(steps: Sequence[tuple[QualifiedTableName, QualifiedTableName]]) -> str:
        sql = quote_shell_word(_rename_tables_sql(steps, schemas), keeps_backticks=True)
        return f"{client} {login(restored.address)} -e {sql}"

    schemas = restored.read_schema_collations()
    steps = _plan_rename_table_pairs(renamed, restored.list_user_tables_and_sequences())
    # Before dumping, give the tables on the restored server their current names. That includes parent tables, because
    # the dumped foreign keys name them.
    if steps:
        yield f"{rename(steps)} &&"
    by_schema: dict[str, list[str]] = {}
    for table in (renamed.get(table, table) for table in tables):
        by_schema.setdefault(table.schema, []).append(table.name)
    for number, (schema, own) in enumerate(by_schema.items(), 1):
        names = " ".join(map(quote_shell_word, (schema, *own)))
        file = quote_shell_word("recovered-" + re.sub(r"\W", "_", schema) + ".sql")
        into = f"recovered_{schema}"[:_NAME_CHARS_MAX] if is_aside else schema
        create = f"CREATE DATABASE {'' if is_aside else 'IF NOT EXISTS '}{quote_sql_identifier(into)}"
        if schema in schemas:
            create += f" COLLATE {schemas[schema]}"
        # Chain the commands with && so that a failed dump is never loaded: even a truncated dump begins with DROP
        # TABLE.
        yield f"{dump} {login(restored.address)} {options} {names} > {file} &&"
        yield f"{client} {login(source)} -e {quote_shell_word(create, keeps_backticks=True)} &&"
        load = f"{client} {login(source)} {quote_shell_word(into)} < {file}"
        yield f"{load} &&" if number < len(by_schema) else load
    if steps:
        yield rename([(new, old) for old, new in reversed(steps)])


def warn_of_rounding(tables_with_floats: Collection[QualifiedTableName]) -> Iterator[str]:
    """Yield the warning that a dump changes the values in these tables, if there are any."""
    if rounded := sorted(map(str, tables_with_floats)):
        yield (
            f"A dump rounds the FLOAT values in all rows of {format_first_names(rounded)} to 6 digits. To keep them, "
            "make those columns DOUBLE here, and FLOAT again at the source."
        )


def list_copy_back_warnings(
    tables: Sequence[QualifiedTableName],
    restored: RestoredServer,
    *,
    only: Sequence[str],
    unapplied: Sequence[str],
    renamed: Mapping[QualifiedTableName, QualifiedTableName],
) -> Iterator[str]:
    """Yield warnings about data or definitions that the source would lose if the recovered `tables` were dumped from
    the restored server and loaded into the source.

    `unapplied` names the triggers and foreign keys whose DDL the recovery skipped, such as `trigger shop.stamp`.
    `renamed` holds the source's later table renames that the copy commands do not follow.
    """
    if renamed:
        steps = _plan_rename_table_pairs(renamed, restored.list_user_tables_and_sequences())
        yield (
            f"The source has since renamed {format_first_names([f'{a} to {b}' for a, b in renamed.items()])}. The "
            "commands use the earlier names. To use the current names, put them into the copy commands, and first run "
            f"on the restored server: {_rename_tables_sql(steps, restored.read_schema_collations())}"
        )
    if unapplied:
        yield (
            f"This server lacks the changes of {format_first_names(unapplied)}. Make those changes on this restored "
            "server before you copy the tables back, or the source loses them."
        )
    yield from warn_of_rounding(restored.list_tables_with_float_columns().intersection(tables))
    versioned = sorted(map(str, restored.list_system_versioned_tables().intersection(tables)))
    if versioned and restored.dialect.version < _DUMP_HISTORY_SINCE_VERSION:
        yield (
            f"A dump made with this MariaDB version lacks the history of {format_first_names(versioned)}, which is "
            "system-versioned."
        )
    tied = {
        other
        for key in restored.list_foreign_keys()
        for own, other in ((key.parent_table, key.child_table), (key.child_table, key.parent_table))
        if own in tables and other not in tables
    }
    if others := sorted(exact_table_pattern(table.schema, table.name) for table in tied):
        wider = TablePatterns.from_patterns(only).patterns_with_tables_added(others) if only else others
        yield (
            f"The recovered tables are not self-contained. Foreign keys tie them to {format_first_names(others)}, "
            "which is not copied. Rows that a cascade deleted there stay lost, and rows may be left without their "
            f"parents. To copy the related tables too, repeat the command with {format_only_option(wider)}."
        )
