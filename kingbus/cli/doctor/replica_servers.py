"""Queries the replicas for what they have applied, which no relay can see.

Uses a user chosen by the operator, at the host and port that each replica has registered. Any
replica can register any address, so none is trusted with the password unless the operator says so.
"""

import contextlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, cast

import pymysql
import pymysql.cursors

from kingbus.api_types import ReplicaData
from kingbus.errors import KingbusError
from kingbus.inputs.addresses import Address
from kingbus.mysql.versions import flavor_of
from kingbus.security.secrets import Secret
from kingbus.servers.client import BY_WORKER, connected, renamed
from kingbus.servers.dialect import Dialect
from kingbus.servers.wire.clear_login import PasswordWithheldError
from kingbus.servers.wire.driver import Parts
from kingbus.servers.wire.driver_errors import with_mapped_errors

CONNECT_SECONDS_MAX: Final = 5.0
ANSWER_SECONDS_MAX: Final = 10.0
AT_ONCE: Final = 16

_OF_WORKERS: Final = (
    "SELECT last_error_message AS reason"
    " FROM performance_schema.replication_applier_status_by_worker"
    " WHERE channel_name = %s AND last_error_number <> 0"
    " ORDER BY last_error_timestamp DESC LIMIT 1"
)


def ask_all(
    replicas: Sequence[ReplicaData], user: str, password: Secret, *, is_trusted: bool = False
) -> Iterator[tuple[ReplicaData, list[dict[str, Any]] | str]]:
    """Each replica with the rows of its replica status, or the reason why there are none.

    The names in them are those of MySQL 8.0.22 and later.
    """

    def ask(replica: ReplicaData) -> list[dict[str, Any]] | str:
        if not replica["port"]:
            return "it has not registered a port: it is a program, or a replica without report_port"
        address = Address(host=replica["host"], port=replica["port"])
        try:
            return with_mapped_errors(
                str(address), lambda: _status(address, user, password, is_trusted=is_trusted)
            )
        except PasswordWithheldError as error:
            return f"{address}: {error}. {error.hint}"
        except KingbusError as error:
            return str(error)

    with ThreadPoolExecutor(AT_ONCE) as threads:
        yield from zip(replicas, threads.map(ask, replicas), strict=True)


def _status(
    address: Address, user: str, password: Secret, *, is_trusted: bool
) -> list[dict[str, Any]]:
    connection = connected(
        address,
        user=user,
        password=password,
        is_trusted=is_trusted,
        connect_seconds=CONNECT_SECONDS_MAX,
        read_seconds=ANSWER_SECONDS_MAX,
        write_seconds=ANSWER_SECONDS_MAX,
    )
    version = cast("Parts", connection).server_version
    with connection, connection.cursor(pymysql.cursors.DictCursor) as cursor:
        cursor.execute(Dialect.of(flavor_of(version), version).status)
        rows = [renamed(row) for row in cursor.fetchall()]
        for row in rows:
            if BY_WORKER in (row["Last_SQL_Error"] or ""):
                # The user may not read that table.
                with contextlib.suppress(pymysql.err.MySQLError):
                    cursor.execute(_OF_WORKERS, (row["Channel_Name"],))
                    for worker in cursor.fetchall():
                        row["Last_SQL_Error"] = worker["reason"]
        return rows
