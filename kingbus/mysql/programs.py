"""Recognizes programs by the attributes that they send when they log in.

Programs that copy a server's tables, such as mysqldump, are refused. A relay has no tables, so such
a program would end without an error, and its empty copy would claim the relay's whole GTID set. A
replica made from that copy would lack all data. Programs that do not send their name are refused at
the first statement that only they use; see `sql.statements`. Users whose statements pass through
may use them all.
"""

import hashlib
from collections.abc import Mapping
from typing import Final

from kingbus.mysql.errors import MySQLError, relay_has_no_tables_error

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


def _program_name(attributes: Mapping[str, str]) -> str:
    name = attributes.get("program_name", "").replace("\\", "/").rpartition("/")[2]
    return name.lower().removesuffix(".exe")


def is_command_line_client(attributes: Mapping[str, str]) -> bool:
    """Return whether the connection attributes name an interactive client such as `mysql`. Such
    clients list the databases on their own, for tab completion.
    """
    return _program_name(attributes) in {"mysql", "mariadb", "mysqlsh", "mycli"}


def backup_program_refusal(attributes: Mapping[str, str]) -> MySQLError | None:
    """Return the error for a program that copies tables, or None if the client may log in."""
    program = _program_name(attributes)
    return relay_has_no_tables_error(program) if program in BACKUP_PROGRAM_NAMES else None


def replica_identifier(attributes: Mapping[str, str], host: str) -> str:
    """Return an identifier that all connections of one replica's replication channel share.

    The uuid cannot be used, because the replica's monitor connection sends none. Replicas in
    containers behind one address get the same identifier.
    """
    process = attributes.get("_pid", ""), attributes.get("_client_replication_channel_name", "")
    return hashlib.blake2s(repr((host, *process)).encode(), digest_size=8).hexdigest()


def percona_toolkit_process_id(attributes: Mapping[str, str]) -> str:
    """Return the program name and process id if the client is a Percona Toolkit tool, so that
    connections of one run can be recognized. Return "" for any other client.

    The tools are recognized because Perl's MySQL driver sends the script's path as the
    `program_name` attribute.
    """
    program, pid = _program_name(attributes), attributes.get("_pid", "")
    return f"{program} {pid}" if program.startswith("pt-") and pid else ""


def is_server(attributes: Mapping[str, str]) -> bool:
    """Return whether the client may be a MySQL or MariaDB server. Before 5.7 MySQL sends no
    name.
    """
    name = attributes.get("program_name", "mysqld")
    return attributes.get("_client_name") == "libmysql" and name in {"mysqld", "mariadbd"}
