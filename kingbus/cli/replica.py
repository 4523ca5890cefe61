"""Implements `kingbus replica sql`, which prints the statements that attach a replica to the relay, and
`kingbus replica forget`, which stops keeping binlog files for a retired replica.
"""

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated

import typer

from kingbus.admin.api.client import AdminClient
from kingbus.admin.health.table import is_managed
from kingbus.base import texts
from kingbus.base.api_types import ReplicaSourcesData, SourceNodeData, SyncerStatusData
from kingbus.base.errors import KingbusError
from kingbus.base.gtid_texts import SWITCH_GTIDS_ON_HINT, describe_need_for_gtids
from kingbus.base.inputs.addresses import Address
from kingbus.base.texts import format_source_rejoin_command
from kingbus.cli.common.connection import create_admin_client
from kingbus.cli.common.option_values import parse_duration_option
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, AdminUrlOption, ChannelOption, PrintTlsOption, TokenFileOption
from kingbus.cli.common.outcomes import UsageError
from kingbus.cli.common.output import print_stderr, print_stdout
from kingbus.mysql.protocol.versions import parse_server_version

_LEADER_REPLY_SECONDS = 1.0
_REPLICA_VERSION_HINT = "give the replica's SELECT VERSION(), such as 8.0.36"


def sql(
    user: Annotated[str, typer.Option("--user", help="The user that the replica logs in as.")],
    replica_version: Annotated[
        str,
        typer.Option(
            "--replica-version", help="The replica's VERSION() (default: the relay's own, which is the source's)."
        ),
    ] = "",
    for_channel: Annotated[
        str,
        typer.Option(
            "--for-channel", help="The replica's channel name for this source, if it replicates from several."
        ),
    ] = "",
    tls: PrintTlsOption = False,
    net_timeout: Annotated[
        str,
        typer.Option(
            "--net-timeout",
            help="Make the replica reconnect if a node is silent for this long, such as 3s, instead of its default "
            "minute. The setting applies to all sources of the replica.",
        ),
    ] = "",
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Print the SQL statements that make a server replicate from the kingbus cluster.

    A replica with MySQL 8.0.23 or later then switches between the nodes by itself when nodes fail or change. The
    statements contain the password in KINGBUS_SERVER_PASSWORD, or else a placeholder.
    """
    from kingbus.admin.api.client import is_tls_offered
    from kingbus.mysql.binlog.mariadb_gtid import MYSQL
    from kingbus.mysql.servers.attachment import rank_nodes_as_replica_source
    from kingbus.mysql.servers.dialect import ReplicationSqlDialect

    seconds = math.ceil(parse_duration_option("--net-timeout", net_timeout)) if net_timeout else None
    with create_admin_client(admin, token_file) as api:
        sources = api.get_binlog_server_nodes(channel=channel)
        source = _try_fetch_source_status(api, channel)
        dialect = ReplicationSqlDialect.from_flavor_and_version(
            sources["flavor"] or MYSQL, replica_version or sources["version"]
        )
        tls = tls or is_tls_offered(api, dialect)
    nodes = rank_nodes_as_replica_source(sources)
    if not nodes:
        raise UsageError("no node listens for replicas", hint="kingbus server start on each node, or server.addr")
    for statement in _build_change_source_statements(
        sources, nodes, user, replica_version, for_channel, tls=tls, net_timeout=seconds
    ):
        print_stdout(f"{statement};")
    if not tls:
        print_stderr("kingbus: the node offers this replica no TLS (tls.server), so its rows travel in clear text")
    for caution in _find_attach_warnings(source) if source is not None else ():
        print_stderr(f"kingbus: {texts.add_channel_option_to_commands(caution, channel)}")


def _try_fetch_source_status(api: AdminClient, channel: str) -> SyncerStatusData | None:
    with suppress(KingbusError):
        return api.get_binlog_syncer_status(channel=channel, seconds=_LEADER_REPLY_SECONDS)
    return None


def _find_attach_warnings(source: SyncerStatusData) -> Iterator[str]:
    """Yield warnings for the cases in which the printed CHANGE REPLICATION SOURCE statements are not enough to attach a
    server safely.
    """
    from kingbus.mysql.servers.semi_sync import BEFORE_MOVING_REPLICA_ADVICE

    # Warn about former sources that have not been made replicas yet. After a crash, such a server still has source-side
    # semi-sync on, so its replication applier would wait for acknowledgements that never come.
    lost = [old["mysql_addr"] for old in source["retired"] if old.get("awaits_rejoin")]
    for address in () if is_managed(source) else filter(None, lost):
        rejoin = f"`{format_source_rejoin_command(address)}`"
        yield f"a former source ({address}) needs more than these statements to become a replica safely: {rejoin}"
    if (source.get("source_semi_sync") or {}).get("enabled") == "ON" and not source["semi_sync"]:
        yield f"the source has semi-sync on, and the relay does not acknowledge. {BEFORE_MOVING_REPLICA_ADVICE}"


def forget(
    replica: Annotated[
        str,
        typer.Argument(
            metavar="REPLICA",
            help="The replica's server_uuid or its name in `kingbus status`, or its host if no other replica "
            "on that host is away (disconnected).",
        ),
    ],
    channel: ChannelOption = "",
    admin: AdminUrlOption = DEFAULT_ADMIN_URL,
    token_file: TokenFileOption = None,
) -> None:
    """Forget a replica that will not return, so that no binlog files are kept for it.

    `kingbus status` lists disconnected replicas as away. A forgotten replica that connects again is tracked again.
    """
    with create_admin_client(admin, token_file) as api:
        away = [
            each["uuid"]
            for each in api.get_cluster_status()["away"]
            if each["channel"] == channel and each["host"] == replica
        ]
        if len(away) > 1:
            raise UsageError(
                f"several replicas at {replica} are away (disconnected), so name one by its uuid: {', '.join(away)}"
            )
        api.delete_replicas({"uuid": (away or [replica])[0]}, channel=channel)
    print_stdout(f"{replica} is forgotten")


def _build_change_source_statements(
    sources: ReplicaSourcesData,
    nodes: list[SourceNodeData],
    user: str,
    replica_version: str,
    for_channel: str,
    *,
    tls: bool,
    net_timeout: int | None = None,
) -> list[str]:
    from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL
    from kingbus.mysql.servers.attachment import attach_replica_statements
    from kingbus.mysql.servers.dialect import PASSWORD_PLACEHOLDER, ReplicationSqlDialect

    if sources.get("by_position"):
        raise UsageError(
            describe_need_for_gtids("auto-positioning"),
            hint="attach the replica to one node by its position, in the file's name that `kingbus binlog list` shows; "
            + SWITCH_GTIDS_ON_HINT,
        )
    password = os.environ.get("KINGBUS_SERVER_PASSWORD") or PASSWORD_PLACEHOLDER
    if replica_version.isdecimal():
        replica_version += ".0"
    named = parse_server_version(replica_version)
    if replica_version and not (named.numbers or named.is_mariadb):
        raise UsageError(
            f"--replica-version {replica_version} is no version of MySQL or MariaDB", hint=_REPLICA_VERSION_HINT
        )
    if replica_version == "8.0":
        print_stderr(f"kingbus: --replica-version 8.0 is taken as its first release; {_REPLICA_VERSION_HINT}")
    version = replica_version or sources["version"]
    if parse_server_version(version).is_mariadb and sources["flavor"] != MARIADB:
        raise UsageError(
            "MariaDB does not know the GTIDs of a MySQL source",
            hint="attach the replica by the binlog file and position that its backup records",
        )
    dialect = ReplicationSqlDialect.from_flavor_and_version(sources["flavor"] or MYSQL, version)
    if net_timeout is not None and net_timeout < 1:
        raise UsageError("--net-timeout must be at least 1s")
    if for_channel and not dialect.supports_multiple_channels:
        raise UsageError(f"MySQL {version} replicates from one source only")
    if not dialect.supports_connection_failover:
        print_stderr(
            "kingbus: this version has no source lists, so the replica cannot switch nodes by itself: change the node "
            "manually, or use a DNS name or load balancer that leads to available nodes"
        )
    return attach_replica_statements(
        sources,
        Address(host=nodes[0]["host"], port=nodes[0]["port"]),
        dialect,
        user=user,
        password=password,
        channel=for_channel or None,
        tls=tls,
        net_timeout=net_timeout,
    )
