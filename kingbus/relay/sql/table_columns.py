"""Defines the columns of the system tables and of SHOW's lists, as MySQL 9.7 describes them.

Clients depend on the columns even if there are no rows. `version_columns` says which ones a version has.

Each column is written as NAME:TYPE, and `~` stands for a space in a name. The types are i and l (integers of 4 and 8
bytes), v and e (variable and fixed strings, followed by their length), b, m and j (BLOB, LONG_BLOB and JSON), t and d
(TIMESTAMP and DATETIME), f and c (DOUBLE and DECIMAL), n (always NULL) and g (ENUM).
The suffix u means unsigned, and ! means NOT NULL.
"""

import re
from functools import lru_cache
from typing import Final

from kingbus.mysql.protocol.constants import ColumnFlag, ColumnType
from kingbus.mysql.protocol.resultset import Column

INFORMATION_SCHEMA_COLUMN_SPECS: Final[dict[str, str]] = {
    "character_sets": """
        CHARACTER_SET_NAME:v256! DEFAULT_COLLATE_NAME:v256! DESCRIPTION:v8192! MAXLEN:iu!
    """,
    "check_constraints": """
        CONSTRAINT_CATALOG:v256! CONSTRAINT_SCHEMA:v256! CONSTRAINT_NAME:v256! CHECK_CLAUSE:b!
    """,
    "collations": """
        COLLATION_NAME:v256! CHARACTER_SET_NAME:v256! ID:lu! IS_DEFAULT:v12! IS_COMPILED:v12!
        SORTLEN:iu! PAD_ATTRIBUTE:e36!
    """,
    "collation_character_set_applicability": """
        COLLATION_NAME:v256! CHARACTER_SET_NAME:v256! FULL_COLLATION_NAME:v256! ID:l! IS_DEFAULT:v12!
    """,
    "columns": """
        TABLE_CATALOG:v256! TABLE_SCHEMA:v256! TABLE_NAME:v256! COLUMN_NAME:v256
        ORDINAL_POSITION:iu! COLUMN_DEFAULT:b IS_NULLABLE:v12! DATA_TYPE:g
        CHARACTER_MAXIMUM_LENGTH:l CHARACTER_OCTET_LENGTH:l NUMERIC_PRECISION:iu
        NUMERIC_SCALE:iu DATETIME_PRECISION:iu CHARACTER_SET_NAME:v256 COLLATION_NAME:v256
        COLUMN_TYPE:b! COLUMN_KEY:e12! EXTRA:v1024 PRIVILEGES:v616 COLUMN_COMMENT:v8192!
        GENERATION_EXPRESSION:b! SRS_ID:iu
    """,
    "column_privileges": """
        GRANTEE:v1168! TABLE_CATALOG:v2048! TABLE_SCHEMA:v256! TABLE_NAME:v256!
        COLUMN_NAME:v256! PRIVILEGE_TYPE:v256! IS_GRANTABLE:v12!
    """,
    "column_statistics": "SCHEMA_NAME:v256! TABLE_NAME:v256! COLUMN_NAME:v256! HISTOGRAM:j!",
    "engines": """
        ENGINE:v256! SUPPORT:v32! COMMENT:v320! TRANSACTIONS:v12 XA:v12 SAVEPOINTS:v12
    """,
    "events": """
        EVENT_CATALOG:v256! EVENT_SCHEMA:v256! EVENT_NAME:v256! DEFINER:v1152! TIME_ZONE:v256!
        EVENT_BODY:v12! EVENT_DEFINITION:b! EVENT_TYPE:v36! EXECUTE_AT:d INTERVAL_VALUE:v1024
        INTERVAL_FIELD:e72 SQL_MODE:e2184! STARTS:d ENDS:d STATUS:v84! ON_COMPLETION:v48!
        CREATED:t! LAST_ALTERED:t! LAST_EXECUTED:d EVENT_COMMENT:v8192! ORIGINATOR:iu!
        CHARACTER_SET_CLIENT:v256! COLLATION_CONNECTION:v256! DATABASE_COLLATION:v256!
    """,
    "innodb_cmp": """
        page_size:i! compress_ops:i! compress_ops_ok:i! compress_time:i! uncompress_ops:i!
        uncompress_time:i!
    """,
    "innodb_cmpmem": """
        page_size:i! buffer_pool_instance:i! pages_used:i! pages_free:i! relocation_ops:l!
        relocation_time:i!
    """,
    "key_column_usage": """
        CONSTRAINT_CATALOG:v256! CONSTRAINT_SCHEMA:v256! CONSTRAINT_NAME:v256
        TABLE_CATALOG:v256! TABLE_SCHEMA:v256! TABLE_NAME:v256! COLUMN_NAME:v256
        ORDINAL_POSITION:iu! POSITION_IN_UNIQUE_CONSTRAINT:iu REFERENCED_TABLE_SCHEMA:v256
        REFERENCED_TABLE_NAME:v256 REFERENCED_COLUMN_NAME:v256
    """,
    "parameters": """
        SPECIFIC_CATALOG:v256! SPECIFIC_SCHEMA:v256! SPECIFIC_NAME:v256! ORDINAL_POSITION:lu!
        PARAMETER_MODE:m20 PARAMETER_NAME:v256 DATA_TYPE:g CHARACTER_MAXIMUM_LENGTH:l
        CHARACTER_OCTET_LENGTH:l NUMERIC_PRECISION:iu NUMERIC_SCALE:l DATETIME_PRECISION:iu
        CHARACTER_SET_NAME:v256 COLLATION_NAME:v256 DTD_IDENTIFIER:b! ROUTINE_TYPE:e36!
    """,
    "partitions": """
        TABLE_CATALOG:v256! TABLE_SCHEMA:v256! TABLE_NAME:v256! PARTITION_NAME:v256
        SUBPARTITION_NAME:v256 PARTITION_ORDINAL_POSITION:lu SUBPARTITION_ORDINAL_POSITION:lu
        SECONDARY_LOAD:v4 PARTITION_METHOD:v52 SUBPARTITION_METHOD:v52
        PARTITION_EXPRESSION:v8192 SUBPARTITION_EXPRESSION:v8192 PARTITION_DESCRIPTION:b
        TABLE_ROWS:lu AVG_ROW_LENGTH:lu DATA_LENGTH:lu MAX_DATA_LENGTH:lu INDEX_LENGTH:lu
        DATA_FREE:lu CREATE_TIME:t! UPDATE_TIME:d CHECK_TIME:d CHECKSUM:l
        PARTITION_COMMENT:v8192! NODEGROUP:v1024 TABLESPACE_NAME:v1072
    """,
    "plugins": """
        PLUGIN_NAME:v256! PLUGIN_VERSION:v80! PLUGIN_STATUS:v40! PLUGIN_TYPE:v320!
        PLUGIN_TYPE_VERSION:v80! PLUGIN_LIBRARY:v256 PLUGIN_LIBRARY_VERSION:v80
        PLUGIN_AUTHOR:v256 PLUGIN_DESCRIPTION:b PLUGIN_LICENSE:v320 LOAD_OPTION:v256!
    """,
    "processlist": """
        ID:lu! USER:v128! HOST:v1044! DB:v256 COMMAND:v64! TIME:i! STATE:v256 INFO:b
    """,
    "referential_constraints": """
        CONSTRAINT_CATALOG:v256! CONSTRAINT_SCHEMA:v256! CONSTRAINT_NAME:v256
        UNIQUE_CONSTRAINT_CATALOG:v256! UNIQUE_CONSTRAINT_SCHEMA:v256!
        UNIQUE_CONSTRAINT_NAME:v256 MATCH_OPTION:e28! UPDATE_RULE:e44! DELETE_RULE:e44!
        TABLE_NAME:v256! REFERENCED_TABLE_NAME:v256!
    """,
    "routines": """
        SPECIFIC_NAME:v256! ROUTINE_CATALOG:v256! ROUTINE_SCHEMA:v256! ROUTINE_NAME:v256!
        ROUTINE_TYPE:e36! DATA_TYPE:g CHARACTER_MAXIMUM_LENGTH:l CHARACTER_OCTET_LENGTH:l
        NUMERIC_PRECISION:iu NUMERIC_SCALE:iu DATETIME_PRECISION:iu CHARACTER_SET_NAME:v256
        COLLATION_NAME:v256 DTD_IDENTIFIER:b ROUTINE_BODY:v32! ROUTINE_DEFINITION:b
        EXTERNAL_NAME:n EXTERNAL_LANGUAGE:v256! PARAMETER_STYLE:v12! IS_DETERMINISTIC:v12!
        SQL_DATA_ACCESS:e68! SQL_PATH:n SECURITY_TYPE:e28! CREATED:t! LAST_ALTERED:t!
        SQL_MODE:e2184! ROUTINE_COMMENT:b! DEFINER:v1152! CHARACTER_SET_CLIENT:v256!
        COLLATION_CONNECTION:v256! DATABASE_COLLATION:v256!
    """,
    "schemata": """
        CATALOG_NAME:v256! SCHEMA_NAME:v256! DEFAULT_CHARACTER_SET_NAME:v256!
        DEFAULT_COLLATION_NAME:v256! SQL_PATH:n DEFAULT_ENCRYPTION:e12!
    """,
    "schema_privileges": """
        GRANTEE:v1168! TABLE_CATALOG:v2048! TABLE_SCHEMA:v256! PRIVILEGE_TYPE:v256!
        IS_GRANTABLE:v12!
    """,
    "statistics": """
        TABLE_CATALOG:v256! TABLE_SCHEMA:v256! TABLE_NAME:v256! NON_UNIQUE:l! INDEX_SCHEMA:v256!
        INDEX_NAME:v256 SEQ_IN_INDEX:iu! COLUMN_NAME:v256 COLLATION:v4 CARDINALITY:l SUB_PART:l
        PACKED:n NULLABLE:v12! INDEX_TYPE:v44! COMMENT:v32! INDEX_COMMENT:v8192! IS_VISIBLE:v12!
        EXPRESSION:b
    """,
    "tables": """
        TABLE_CATALOG:v256! TABLE_SCHEMA:v256! TABLE_NAME:v256! TABLE_TYPE:e44! ENGINE:v256
        VERSION:l ROW_FORMAT:e40 TABLE_ROWS:lu AVG_ROW_LENGTH:lu DATA_LENGTH:lu
        MAX_DATA_LENGTH:lu INDEX_LENGTH:lu DATA_FREE:lu AUTO_INCREMENT:lu CREATE_TIME:t!
        UPDATE_TIME:d CHECK_TIME:d TABLE_COLLATION:v256 CHECKSUM:l CREATE_OPTIONS:v1024
        TABLE_COMMENT:v8192
    """,
    "table_constraints": """
        CONSTRAINT_CATALOG:v256! CONSTRAINT_SCHEMA:v256! CONSTRAINT_NAME:v256 TABLE_SCHEMA:v256!
        TABLE_NAME:v256! CONSTRAINT_TYPE:v44! ENFORCED:v12!
    """,
    "table_privileges": """
        GRANTEE:v1168! TABLE_CATALOG:v2048! TABLE_SCHEMA:v256! TABLE_NAME:v256!
        PRIVILEGE_TYPE:v256! IS_GRANTABLE:v12!
    """,
    "triggers": """
        TRIGGER_CATALOG:v256! TRIGGER_SCHEMA:v256! TRIGGER_NAME:v256! EVENT_MANIPULATION:e24!
        EVENT_OBJECT_CATALOG:v256! EVENT_OBJECT_SCHEMA:v256! EVENT_OBJECT_TABLE:v256!
        ACTION_ORDER:iu! ACTION_CONDITION:n ACTION_STATEMENT:b! ACTION_ORIENTATION:v12!
        ACTION_TIMING:e24! ACTION_REFERENCE_OLD_TABLE:n ACTION_REFERENCE_NEW_TABLE:n
        ACTION_REFERENCE_OLD_ROW:v12! ACTION_REFERENCE_NEW_ROW:v12! CREATED:t! SQL_MODE:e2184!
        DEFINER:v1152! CHARACTER_SET_CLIENT:v256! COLLATION_CONNECTION:v256!
        DATABASE_COLLATION:v256!
    """,
    "user_privileges": """
        GRANTEE:v1168! TABLE_CATALOG:v2048! PRIVILEGE_TYPE:v256! IS_GRANTABLE:v12!
    """,
    "views": """
        TABLE_CATALOG:v256! TABLE_SCHEMA:v256! TABLE_NAME:v256! VIEW_DEFINITION:b
        CHECK_OPTION:e32 IS_UPDATABLE:e12 DEFINER:v1152 SECURITY_TYPE:v28
        CHARACTER_SET_CLIENT:v256! COLLATION_CONNECTION:v256!
    """,
}
"""The column definitions of each emulated information_schema table, by table name, as NAME:TYPE strings for
`parse_column_specs`.
"""

PERFORMANCE_SCHEMA_COLUMN_SPECS: Final[dict[str, str]] = {
    "global_variables": "VARIABLE_NAME:v256! VARIABLE_VALUE:v4096",
    "session_variables": "VARIABLE_NAME:v256! VARIABLE_VALUE:v4096",
    "global_status": "VARIABLE_NAME:v256! VARIABLE_VALUE:v4096",
    "session_status": "VARIABLE_NAME:v256! VARIABLE_VALUE:v4096",
    "processlist": """
        ID:lu! USER:v128 HOST:v1044 DB:v256 COMMAND:v64 TIME:l STATE:v256 INFO:b
        EXECUTION_ENGINE:e36
    """,
    "replication_group_members": """
        CHANNEL_NAME:e256! MEMBER_ID:e144! MEMBER_HOST:e1020! MEMBER_PORT:i MEMBER_STATE:e256!
        MEMBER_ROLE:e256! MEMBER_VERSION:e256! MEMBER_COMMUNICATION_STACK:e256!
    """,
}
"""The column definitions of each emulated performance_schema table, by table name, as NAME:TYPE strings for
`parse_column_specs`.
"""

COLUMNS_OF_EMPTY_SHOW_RESULTS: Final[dict[str, str]] = {
    "table status": """
        Name:v256! Engine:v256 Version:i Row_format:e40 Rows:lu Avg_row_length:lu Data_length:lu
        Max_data_length:lu Index_length:lu Data_free:lu Auto_increment:lu Create_time:t!
        Update_time:d Check_time:d Collation:v256 Checksum:l Create_options:v1024 Comment:b
    """,
    "triggers": """
        Trigger:v256! Event:e24! Table:v256! Statement:b! Timing:e24! Created:t! sql_mode:e2184!
        Definer:v1152! character_set_client:v256! collation_connection:v256!
        Database~Collation:v256!
    """,
    "events": """
        Db:v256! Name:v256! Definer:v1152! Time~zone:v256! Type:v36! Execute~at:d
        Interval~value:v1024 Interval~field:e72 Starts:d Ends:d Status:v84! Originator:iu!
        character_set_client:v256! collation_connection:v256! Database~Collation:v256!
    """,
    "open tables": "Database:v256! Table:v256! In_use:l! Name_locked:l!",
    "function status": """
        Db:v256! Name:v256! Type:e36! Language:v256! Definer:v1152! Modified:t! Created:t!
        Security_type:e28! Comment:b! character_set_client:v256! collation_connection:v256!
        Database~Collation:v256!
    """,
    "procedure status": """
        Db:v256! Name:v256! Type:e36! Language:v256! Definer:v1152! Modified:t! Created:t!
        Security_type:e28! Comment:b! character_set_client:v256! collation_connection:v256!
        Database~Collation:v256!
    """,
    "privileges": "Privilege:v40! Context:v60! Comment:v256!",
}
"""The result columns of each SHOW statement that always returns no rows on a relay, such as SHOW TRIGGERS."""

TABLES_KEEPING_QUERY_COLUMN_CASE: Final = frozenset(
    {
        "collations",
        "column_privileges",
        "engines",
        "innodb_cmp",
        "innodb_cmpmem",
        "plugins",
        "processlist",
        "schema_privileges",
        "table_privileges",
        "user_privileges",
    }
)
"""The information_schema tables for which MySQL names a result column as the query spelled it. For the other tables,
the result uses the table's own upper-case column name.
"""

_COLUMN_TYPES_BY_LETTER: Final = {
    "i": ColumnType.LONG,
    "l": ColumnType.LONGLONG,
    "v": ColumnType.VAR_STRING,
    "e": ColumnType.STRING,
    "b": ColumnType.BLOB,
    "m": ColumnType.LONG_BLOB,
    "j": ColumnType.JSON,
    "t": ColumnType.TIMESTAMP,
    "d": ColumnType.DATETIME,
    "f": ColumnType.DOUBLE,
    "c": ColumnType.NEWDECIMAL,
    "n": ColumnType.NULL,
    "g": ColumnType.ENUM,
}
_COLUMN_SPEC_PATTERN: Final = re.compile(r"(\S+):([a-z])(\d*)(u?)(!?)")
_LONG_TEXT_COLUMN_BYTES: Final = 262140


@lru_cache(maxsize=128)
def parse_column_specs(description: str) -> tuple[Column, ...]:
    """Parse space-separated column definitions into result set columns. For example, `ID:lu!` is a BIGINT (l) UNSIGNED
    (u) NOT NULL (!) column named ID.
    """
    return tuple(
        Column(
            name=name.replace("~", " "),
            type=_COLUMN_TYPES_BY_LETTER[kind],
            length=int(length or _LONG_TEXT_COLUMN_BYTES),
            flags=(ColumnFlag.UNSIGNED if unsigned else ColumnFlag(0))
            | (ColumnFlag.NOT_NULL if never_null else ColumnFlag(0)),
        )
        for name, kind, length, unsigned, never_null in _COLUMN_SPEC_PATTERN.findall(description)
    )
