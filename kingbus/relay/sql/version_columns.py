"""Gives a result the columns of the server version that the client was greeted with.

The other modules build the columns of the newest MySQL. This one lists what other versions lack or add, by the kind
of SHOW statement or by the table's name.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final

from kingbus.mysql.protocol.resultset import CellValue, ResultSet
from kingbus.mysql.protocol.versions import ServerVersion
from kingbus.relay.sql.table_columns import parse_column_specs

_Release = tuple[int, ...]
_ALWAYS: Final[_Release] = ()
_NEVER: Final[_Release] = (1 << 32,)


@dataclass(frozen=True, slots=True)
class _Newer:
    """Columns of the newest MySQL, with the first release of each flavor that has them."""

    names: str
    mysql: _Release
    mariadb: _Release = _NEVER

    def is_in(self, version: ServerVersion) -> bool:
        return not version.numbers or version.numbers >= (self.mariadb if version.is_mariadb else self.mysql)


@dataclass(frozen=True, slots=True)
class _Added:
    """Columns that the newest MySQL lacks, as `parse_column_specs` reads them. They follow `after`, or come last.

    `value` may be a function of the row's other values, by lower-case name.
    """

    specs: str
    value: CellValue | Callable[[Mapping[str, CellValue]], CellValue] = None
    after: str = ""
    mariadb: _Release = _ALWAYS
    mysql_before: _Release = _ALWAYS

    def is_in(self, version: ServerVersion) -> bool:
        return version.numbers >= self.mariadb if version.is_mariadb else version.is_mysql_before(*self.mysql_before)


_NO_PROGRESS: Final = Decimal("0.000")
_PROCESSLIST: Final = (_Added("Progress:f!", _NO_PROGRESS),)
_ROUTINE_STATUS: Final = (_Newer("Language", (8, 1)),)

_DIFFERENCES: Final[Mapping[str, tuple[_Newer | _Added, ...]]] = {
    "binary log status": (_Newer("Executed_Gtid_Set", (5, 6)),),
    "binary logs": (_Newer("Encrypted", (8, 0, 14)),),
    "collation": (_Newer("Pad_attribute", (8,), mariadb=(12, 1)),),
    "function status": _ROUTINE_STATUS,
    "procedure status": _ROUTINE_STATUS,
    "processlist": _PROCESSLIST,
    "full processlist": _PROCESSLIST,
    "replicas": (_Newer("Slave_UUID", (5, 6)),),
    "slave status": (
        _Newer("Replicate_Rewrite_DB", (5, 7), mariadb=(10, 11)),
        _Newer("Channel_Name", (5, 7)),
        _Newer("Master_TLS_Version", (5, 7, 10)),
        _Newer("Master_public_key_path Get_master_public_key", (8,)),
        _Newer("Network_Namespace", (8, 0, 16)),
    ),
    "table status": (_Added("Max_index_length:lu Temporary:v4"),),
    "information_schema.check_constraints": (
        _Added("TABLE_NAME:v256!", after="CONSTRAINT_SCHEMA"),
        _Added("LEVEL:v24!", after="CONSTRAINT_NAME", mariadb=(10, 5, 10)),
    ),
    "information_schema.collations": (
        _Newer("PAD_ATTRIBUTE", (8,), mariadb=(12, 1)),
        _Added("COMMENT:v320", "", mariadb=(11, 4, 5)),
    ),
    "information_schema.columns": (
        _Newer("GENERATION_EXPRESSION", (5, 7), mariadb=_ALWAYS),
        _Newer("SRS_ID", (8,)),
        _Added("IS_GENERATED:v24!", after="COLUMN_COMMENT"),
        _Added("IS_SYSTEM_TIME_PERIOD_START:v12! IS_SYSTEM_TIME_PERIOD_END:v12!", mariadb=(11, 4)),
    ),
    "information_schema.collation_character_set_applicability": (
        _Newer("FULL_COLLATION_NAME ID IS_DEFAULT", _NEVER, mariadb=(10, 10)),
    ),
    "information_schema.partitions": (_Newer("SECONDARY_LOAD", (9, 1)),),
    "information_schema.plugins": (
        _Added("PLUGIN_MATURITY:v48!", "Stable"),
        _Added("PLUGIN_AUTH_VERSION:v320", lambda row: row["plugin_version"]),
    ),
    "information_schema.processlist": (
        _Added("TIME_MS:c!", lambda row: Decimal(f"{row['time']}000.000")),
        _Added("STAGE:i! MAX_STAGE:i!", 0),
        _Added("PROGRESS:c!", _NO_PROGRESS),
        _Added("MEMORY_USED:l! MAX_MEMORY_USED:l! EXAMINED_ROWS:i!", 0),
        _Added("SENT_ROWS:l!", 0, mariadb=(11, 3)),
        _Added("QUERY_ID:l!", 0),
        _Added("INFO_BINARY:b", lambda row: row["info"]),
        _Added("TID:l!", 0),
        _Added("TMP_SPACE_USED:l!", 0, mariadb=(11, 5)),
    ),
    "information_schema.schemata": (_Newer("DEFAULT_ENCRYPTION", (8, 0, 16)), _Added("SCHEMA_COMMENT:v4096!", "")),
    "information_schema.statistics": (
        _Newer("IS_VISIBLE", (8,)),
        _Newer("EXPRESSION", (8, 0, 13)),
        _Added("IGNORED:v12!", mariadb=(10, 6)),
    ),
    "information_schema.table_constraints": (_Newer("ENFORCED", (8, 0, 16)),),
    "information_schema.tables": (_Added("MAX_INDEX_LENGTH:lu TEMPORARY:v4"),),
    "information_schema.views": (_Added("ALGORITHM:v40!"),),
    "performance_schema.processlist": (_Newer("EXECUTION_ENGINE", (8, 0, 29)),),
    "performance_schema.replication_group_members": (
        _Newer("MEMBER_ROLE MEMBER_VERSION", (8,)),
        _Newer("MEMBER_COMMUNICATION_STACK", (8, 0, 27)),
    ),
    "mysql.user": (
        _Newer("password_last_changed password_lifetime account_locked", (5, 7)),
        _Newer("Create_role_priv Drop_role_priv Password_reuse_history Password_reuse_time", (8,)),
        _Newer("Password_require_current", (8, 0, 13)),
        _Newer("User_attributes", (8, 0, 14)),
        _Added("Password:e164!", lambda row: row["authentication_string"], after="User", mysql_before=(5, 7)),
        _Added("Delete_history_priv:v4", "N", after="Create_tablespace_priv"),
        _Added("is_role:v4!", "N"),
        _Added("default_role:m!", ""),
        _Added("max_statement_time:c!", Decimal("0.000000")),
    ),
}


def list_absent_columns(subject: str, version: ServerVersion) -> frozenset[str]:
    """Return the names of the built columns that `version` lacks."""
    newer = (each for each in _DIFFERENCES.get(subject, ()) if isinstance(each, _Newer))
    return frozenset(name for each in newer if not each.is_in(version) for name in each.names.split())


def add_version_columns(subject: str, result: ResultSet, version: ServerVersion) -> ResultSet:
    """Add the columns that `version` has and the newest MySQL lacks."""
    additions = [each for each in _DIFFERENCES.get(subject, ()) if isinstance(each, _Added) and each.is_in(version)]
    if not additions:
        return result
    columns, rows = list(result.columns), [list(row) for row in result.rows]
    for added in additions:
        names, more = [column.name.lower() for column in columns], parse_column_specs(added.specs)
        at = names.index(added.after.lower()) + 1 if added.after else len(names)
        columns[at:at] = more
        for row in rows:
            value = added.value(dict(zip(names, row, strict=True))) if callable(added.value) else added.value
            row[at:at] = [value] * len(more)
    return replace(result, columns=columns, rows=rows)


def fit_to_version(subject: str, result: ResultSet, version: ServerVersion) -> ResultSet:
    """Return the result with exactly the columns of `version`."""
    result, absent = add_version_columns(subject, result, version), list_absent_columns(subject, version)
    if not absent:
        return result
    kept = [at for at, column in enumerate(result.columns) if column.name not in absent]
    return replace(
        result, columns=[result.columns[at] for at in kept], rows=[[row[at] for at in kept] for row in result.rows]
    )
