"""Identifies MySQL client programs by the connection attributes that they send at login.

Backup programs such as mysqldump are refused. kingbus has no tables, so they would produce an empty backup that claims
the whole GTID set, and a replica restored from it would lack all data. Backup programs that send no name are caught by
their typical statements; see `relay.sql.statements`. Users whose queries are forwarded to the source (`--queries-as`)
may use any program.
"""

import hashlib
from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from kingbus.mysql.protocol.errors import MySQLError, relay_has_no_tables_error

BACKUP_PROGRAM_NAMES: Final = frozenset(
    {
        "dumpling",
        "mariabackup",
        "mariadb-backup",
        "mariadb-dump",
        "mydumper",
        "mysqldump",
        "mysqlhotcopy",
        "mysqlpump",
        "xtrabackup",
    }
)


class ClientProgram(Enum):
    """What the connection attributes say about a client that reads the log. UNNAMED has sent no name at all.

    Libraries send only their driver's name: python-mysql-replication and its fork asyncmy use PYMYSQL,
    and zongji NODE_MYSQL2.
    """

    KINGBUS = auto()
    MYSQLBINLOG = auto()
    PYMYSQL = auto()
    NODE_MYSQL2 = auto()
    OTHER = auto()
    UNNAMED = auto()


_PROGRAM_BY_DRIVER: Final = {
    "pymysql": ClientProgram.PYMYSQL,
    "asyncmy": ClientProgram.PYMYSQL,
    "Node-MySQL-2": ClientProgram.NODE_MYSQL2,
}


def classify_program(attributes: Mapping[str, str]) -> ClientProgram:
    match _program_name(attributes):
        case "kingbus":
            return ClientProgram.KINGBUS
        case "mysqlbinlog" | "mariadb-binlog":
            return ClientProgram.MYSQLBINLOG
        case "" if "_client_name" not in attributes:
            return ClientProgram.UNNAMED
    return _PROGRAM_BY_DRIVER.get(attributes.get("_client_name", ""), ClientProgram.OTHER)


def _program_name(attributes: Mapping[str, str]) -> str:
    name = attributes.get("program_name", "").replace("\\", "/").rpartition("/")[2]
    return name.lower().removesuffix(".exe")


def is_command_line_client(attributes: Mapping[str, str]) -> bool:
    """Return whether the connection attributes name an interactive client such as `mysql`. Such clients list the
    databases on their own, for tab completion.
    """
    return _program_name(attributes) in {"mysql", "mariadb", "mysqlsh", "mycli"}


def backup_program_refusal(attributes: Mapping[str, str]) -> MySQLError | None:
    """Return the error that refuses the login if the connection attributes name a backup program such as mysqldump.
    Return None for any other client.
    """
    program = _program_name(attributes)
    return relay_has_no_tables_error(program) if program in BACKUP_PROGRAM_NAMES else None


def replica_channel_fingerprint(attributes: Mapping[str, str], host: str) -> str:
    """Return an identifier that is the same for all connections of one replica's replication channel, hashed from its
    host, process id and channel name.

    The server UUID cannot be used, because the replica's connection-failover monitor does not send it. Replicas in
    containers behind one IP address may get the same identifier.
    """
    process = attributes.get("_pid", ""), attributes.get("_client_replication_channel_name", "")
    return hashlib.blake2s(repr((host, *process)).encode(), digest_size=8).hexdigest()


def percona_toolkit_process_id(attributes: Mapping[str, str]) -> str:
    """Return the program name and process id if the client is a Percona Toolkit tool, so that connections of one run
    can be recognized. Return "" for any other client.

    The tools are recognized because Perl's MySQL driver sends the script's path as the `program_name` attribute.
    """
    program, pid = _program_name(attributes), attributes.get("_pid", "")
    return f"{program} {pid}" if program.startswith("pt-") and pid else ""


def is_server(attributes: Mapping[str, str]) -> bool:
    """Return whether the connection attributes suggest that the client is a MySQL or MariaDB server. A missing
    `program_name` is accepted, because MySQL before 5.7 does not send it.
    """
    name = attributes.get("program_name", "mysqld")
    return attributes.get("_client_name") == "libmysql" and name in {"mysqld", "mariadbd"}
