"""Connections to MySQL servers, for commands that log in to a restored server or a replica."""

from collections.abc import Mapping
from typing import Any, Final, cast

import pymysql

from kingbus.inputs.addresses import Address
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.security.secrets import Secret
from kingbus.source.driver import GuardedConnection, Parts, bare_context, set_tls

BY_WORKER: Final = "replication_applier_status_by_worker"
"""If workers apply in parallel, the replica status only refers to this table for the reason."""


def connected(
    address: Address,
    *,
    user: str,
    password: Secret,
    is_trusted: bool,
    connect_seconds: float,
    read_seconds: float,
    write_seconds: float,
) -> "pymysql.Connection[Any]":
    """Log in, with TLS if the server has it. Blocks.

    Raises the errors of PyMySQL and sockets, and SourceRefusedError for a server that asks for
    more than it may have; see `clear_login`, also for `is_trusted`.
    """
    tls = TlsOptions(mode="preferred")
    connection = GuardedConnection(
        is_trusted=is_trusted,
        tls_mode=tls.mode,
        host=address.host,
        port=address.port,
        user=user,
        password=password.reveal().encode(),
        charset="utf8mb4",
        autocommit=True,
        connect_timeout=connect_seconds,
        read_timeout=read_seconds,
        write_timeout=write_seconds,
        program_name="kingbus",
        ssl_disabled=True,  # `set_tls` enables it
        defer_connect=True,
    )
    set_tls(cast("Parts", connection), tls, bare_context(tls))
    connection.connect()
    return connection


def renamed(row: Mapping[str, Any]) -> dict[str, Any]:
    """A row of the replica status with the column names of MySQL 8.0.22 and later."""
    return {
        name.replace("Master", "Source").replace("Slave", "Replica"): value
        for name, value in row.items()
    }
