"""What commands have in common that log in to a server: a restored one, or a replica."""

from collections.abc import Mapping
from typing import Any, Final, cast

import pymysql

from kingbus.addresses import Address
from kingbus.pb.command_pb2 import TlsOptions
from kingbus.secrets import Secret
from kingbus.source.clear_login import PLUGINS
from kingbus.source.driver import Parts, bare_context, set_tls
from kingbus.source.parsec import PLUGIN, ParsecLogin

BY_WORKER: Final = "replication_applier_status_by_worker"
"""If workers apply in parallel, the replica status only refers to this table for the reason."""


def connected(
    address: Address,
    *,
    user: str,
    password: Secret,
    connect_seconds: float,
    read_seconds: float,
    write_seconds: float,
) -> "pymysql.Connection[Any]":
    """Log in, with TLS if the server has it. Blocks.

    Raises the errors of PyMySQL and sockets, and SourceRefusedError for a server without TLS that
    asks for the password in clear text.
    """
    connection = pymysql.Connection(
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
        auth_plugin_map={PLUGIN: ParsecLogin, **PLUGINS},
        defer_connect=True,
    )
    tls = TlsOptions(mode="preferred")
    set_tls(cast("Parts", connection), tls, bare_context(tls))
    connection.connect()
    return connection


def renamed(row: Mapping[str, Any]) -> dict[str, Any]:
    """A row of the replica status with the column names of MySQL 8.0.22 and later."""
    return {
        name.replace("Master", "Source").replace("Slave", "Replica"): value
        for name, value in row.items()
    }
