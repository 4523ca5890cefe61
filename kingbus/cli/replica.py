"""`kingbus replica ...`: attaches replicas, and forgets those that will not return."""

import math
import os
from typing import Annotated

import typer

from kingbus.api_types import ReplicaSourcesData, SourceNodeData
from kingbus.cli.common.connection import client
from kingbus.cli.common.errors import UsageError
from kingbus.cli.common.option_values import seconds_of
from kingbus.cli.common.options import DEFAULT_ADMIN_URL, Admin, Channel, TokenFile
from kingbus.cli.common.output import complain, say
from kingbus.mysql.versions import version_of

replica_group = typer.Typer(name="replica", help="Replicas of the relay.", no_args_is_help=True)

GROUP_TYPE = "GroupReplication"
"""The only type that MySQL supports."""
WEIGHTS = "60, 80"
"""The weights of nodes that a replica should leave, and of the others: it moves to a larger
weight."""
_VERSION_HINT = "give the replica's SELECT VERSION(), such as 8.0.36"


@replica_group.command()
def sql(
    user: Annotated[str, typer.Option("--user", help="The user that the replica logs in as.")],
    replica_version: Annotated[
        str,
        typer.Option(
            "--replica-version",
            help="The replica's VERSION() (default: the relay's own, which is the source's).",
        ),
    ] = "",
    for_channel: Annotated[
        str,
        typer.Option(
            "--for-channel",
            help="The replica's channel name for this source, if it replicates from several.",
        ),
    ] = "",
    tls: Annotated[
        bool,
        typer.Option("--tls", help="For users and nodes that require TLS; not needed for MySQL 9."),
    ] = False,
    net_timeout: Annotated[
        str,
        typer.Option(
            "--net-timeout",
            help="Give up a silent node after this time (3s), instead of the replica's own minute. "
            "It applies to all sources of the replica.",
        ),
    ] = "",
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Print the statements that attach a replica to the whole cluster.

    MySQL 8.0.23 and later then follows all changes of the nodes by itself. The password is that in
    KINGBUS_SERVER_PASSWORD, otherwise a placeholder.
    """
    seconds = math.ceil(seconds_of("--net-timeout", net_timeout)) if net_timeout else None
    with client(admin, token_file) as api:
        sources = api.get_binlog_server_nodes(channel=channel)
    nodes = sorted(
        sources["nodes"],
        key=lambda node: (not node["up"] or node.get("leaving", False), node["leader"]),
    )
    if not nodes:
        raise UsageError(
            "no node listens for replicas", hint="kingbus server start on each node, or server.addr"
        )
    for statement in _statements(
        sources, nodes, user, replica_version, for_channel, tls=tls, net_timeout=seconds
    ):
        say(f"{statement};")


@replica_group.command()
def forget(
    replica: Annotated[
        str, typer.Argument(metavar="REPLICA", help="Its uuid, or its host if it is the only one.")
    ],
    channel: Channel = "",
    admin: Admin = DEFAULT_ADMIN_URL,
    token_file: TokenFile = None,
) -> None:
    """Forget a replica that will not return, so that no files are kept for it.

    `kingbus status` shows those that are away. One that attaches again is known again.
    """
    with client(admin, token_file) as api:
        away = [
            each["uuid"]
            for each in api.get_cluster_status()["away"]
            if each["channel"] == channel and each["host"] == replica
        ]
        if len(away) > 1:
            raise UsageError(f"several replicas at {replica} are away: {', '.join(away)}")
        api.delete_replicas({"uuid": (away or [replica])[0]}, channel=channel)
    say(f"{replica} is forgotten")


def _demotion(primary_ids: list[int]) -> str:
    """The statement that adds what a former MariaDB primary wrote to its gtid_slave_pos.

    Otherwise it would ask for its own transactions, skip them, and hide those that the relay never
    received. It does nothing on any other server: an ordinary replica would lose its position over
    a local write, and the variable cannot be set while another connection replicates. That is why
    MASTER_DEMOTE_TO_SLAVE, which 10.10 added, is not used.
    """
    ids = ", ".join(str(int(each)) for each in primary_ids)
    return (
        f"EXECUTE IMMEDIATE IF(@@GLOBAL.server_id IN ({ids}) AND "
        "@@GLOBAL.gtid_current_pos <> @@GLOBAL.gtid_slave_pos, "
        "'SET GLOBAL gtid_slave_pos = @@GLOBAL.gtid_current_pos', 'DO 0')"
    )


def _statements(
    sources: ReplicaSourcesData,
    nodes: list[SourceNodeData],
    user: str,
    replica_version: str,
    for_channel: str,
    *,
    tls: bool,
    net_timeout: int | None = None,
) -> list[str]:
    from kingbus.binlog.mariadb_gtid import MARIADB, MYSQL
    from kingbus.servers.dialect import PASSWORD, Dialect, quoted

    if sources.get("by_position"):
        raise UsageError(
            "the relay works without GTIDs, so replicas cannot use auto-positioning",
            hint="attach the replica to one node by file and position, as its backup names them",
        )
    password = os.environ.get("KINGBUS_SERVER_PASSWORD") or PASSWORD
    if replica_version.isdecimal():
        replica_version += ".0"
    named = version_of(replica_version)
    if replica_version and not (named.numbers or named.is_mariadb):
        raise UsageError(f"--replica-version {replica_version} is no version", hint=_VERSION_HINT)
    if replica_version == "8.0":
        complain(f"kingbus: 8.0 is taken as its first release; {_VERSION_HINT}")
    version = replica_version or sources["version"]
    if version_of(version).is_mariadb and sources["flavor"] != MARIADB:
        raise UsageError(
            "MariaDB does not know the GTIDs of a MySQL source",
            hint="attach it by file and position, as its backup names them",
        )
    dialect = Dialect.of(sources["flavor"] or MYSQL, version)
    first = nodes[0]
    moves = dialect.has_source_lists
    attach = dialect.attach(first["host"], first["port"], user, password, tls=tls, moves=moves)
    start, settings = dialect.start, []
    if net_timeout is not None:
        if net_timeout < 1:
            raise UsageError("--net-timeout must be at least 1s")
        scope = dialect.lasting_scope
        settings = [f"SET {scope} {dialect.net_timeout} = {net_timeout}"]
        word = "SOURCE" if attach.startswith("CHANGE REPLICATION") else "MASTER"
        attach += f", {word}_HEARTBEAT_PERIOD={round(net_timeout / 3, 1)}"
    if dialect.is_mariadb and sources.get("primary_ids"):
        settings.append(_demotion(sources["primary_ids"]))
    if for_channel:
        if not dialect.has_channels:
            raise UsageError(f"MySQL {version} replicates from one source only")
        attach, start = (dialect.for_channel(each, for_channel) for each in (attach, start))
    if not moves:
        complain(
            "kingbus: this version has no source lists: change the node manually, or use a DNS "
            "name or load balancer that leads to available nodes"
        )
        return [*settings, attach, start]
    node = f"{quoted(first['host'])}, {first['port']}"
    listed = (
        "SELECT asynchronous_connection_failover_add_managed("
        f"{quoted(for_channel)}, '{GROUP_TYPE}', {quoted(sources['group_name'])}, "
        f"{node}, '', {WEIGHTS})"
    )
    return [*settings, attach, listed, start]
