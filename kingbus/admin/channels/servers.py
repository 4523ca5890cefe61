"""The admin API routes that open, close and show the ports on which this node accepts replicas. The module `listener`
manages the ports themselves.
"""

import contextlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Annotated, Final, Self

import trio
from pydantic import Field, StrictBool, model_validator

from kingbus.admin.api.errors import ForbiddenError, UnavailableError
from kingbus.admin.api.member_requests import Forward, unpacked
from kingbus.admin.api.schema import PASSWORD_CHARACTERS_MAX, Data, ListenAddress, OfChannel
from kingbus.admin.channels.channel import Channel
from kingbus.admin.channels.models import ReplicaData, ServerStatusData, describe_replica
from kingbus.admin.common.operation import (
    WRITE_ROUTE_ERROR_STATUSES,
    ChannelName,
    ForwardedLeaderOperation,
    HttpRequestContext,
    Route,
)
from kingbus.admin.common.proposals import catch_up, propose
from kingbus.admin.users.capture import reject_shadowing_restricted_user
from kingbus.admin.users.changes import UserOperations
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.logins import PASSWORD_IN_NAME_MESSAGE, USER_CHARACTERS_MAX, name_contains_password
from kingbus.base.pb.command_pb2 import Command, ServerConfig
from kingbus.cluster.node.raft_driver import RaftDriver
from kingbus.mysql.binlog.header import FIRST_EVENT_POSITION
from kingbus.relay.accounts.roles import AdminApiCaller, AdminApiRole
from kingbus.relay.log.newest import find_newest_transaction
from kingbus.relay.log.relays import RelayStateMachine
from kingbus.relay.replicas.connections import ReplicaStatus
from kingbus.relay.state.accounts import ANY_HOST
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.source_variables import get_tls_source

SET_LISTENER_CONFIG_PATH: Final = "/internal/server"


class StartServer(OfChannel):
    """A request to open the port for replicas at `addr` on the node that receives the request.

    The cluster's users can log in there. `user` and `password` add an account for this node only. With `admin`, that
    account may also run PURGE and KILL.
    """

    addr: ListenAddress
    user: Annotated[str, Field(max_length=USER_CHARACTERS_MAX)] = ""
    password: Annotated[str, Field(max_length=PASSWORD_CHARACTERS_MAX)] = ""
    admin: StrictBool = False

    @model_validator(mode="after")
    def _has_a_whole_account_or_none(self) -> Self:
        if self.user and "password" not in self.model_fields_set:
            raise ValueError("password is required with user")
        if not self.user and (self.password or self.admin):
            raise ValueError("user is required with password or admin")
        return self

    @model_validator(mode="after")
    def _has_only_a_name(self) -> Self:
        if name_contains_password(self.user, self.password):
            raise ValueError(f"user {PASSWORD_IN_NAME_MESSAGE}")
        return self


class SourceNodeData(Data):
    """A kingbus node that replicas can use as their replication source.

    `up` says whether the node that answers the request can reach this node. A node that is `leaving` is about to close
    its port for replicas, or cannot store new transactions.
    """

    name: str
    host: str
    port: int
    up: bool
    leader: bool
    leaving: bool


class NewestData(Data):
    """The location of the newest transaction in the relay's binary log: it begins at `position` of `file`, and no other
    transaction begins before the position `end`.

    If there is no transaction, `end` is null, and `file` and `position` give the start of the last binlog file, if any.
    """

    file: str | None
    position: int
    end: int | None
    gtid: str | None
    is_current: bool
    """Whether this node had applied all committed Raft log entries when it answered, as confirmed by the leader. If
    false, newer transactions may exist.
    """


class ReplicaSourcesData(Data):
    """The kingbus nodes that replicas can connect to. `group_name` identifies the cluster in MySQL's asynchronous
    connection failover, which lets a replica switch between these nodes.
    """

    group_name: str
    flavor: str
    version: str
    by_position: bool
    """Whether replicas must connect by binlog file and position, because the source has no GTIDs."""
    primary_ids: list[int]
    """For MariaDB: the `server_id` of every server that has been the relay's source, and of the servers on which the
    relayed transactions were first committed.
    """
    nodes: list[SourceNodeData]
    tls_source: str = ""
    """The source's address if it has used TLS. Commands and guards then do not log in there without TLS."""
    purged_gtid_set: str = ""
    """The GTID set that a new replica must already have executed, because these transactions are neither in the relay's
    binlog files nor in the binlog archive.
    """


class ListenerConfigStore:
    """Writes to the Raft log the address and users of the port on which a node accepts replicas."""

    def __init__(self, *, node: RaftDriver, relays: RelayStateMachine, forward: Forward) -> None:
        self._node = node
        self._relays = relays
        self._forward = forward

    async def store(self, config: ServerConfig) -> None:
        """Have the leader write the configuration of a node's port for replicas to the Raft log, and wait until this
        node has applied the entry.
        """
        await self._forward("PUT", SET_LISTENER_CONFIG_PATH, config)

    @ForwardedLeaderOperation("PUT", SET_LISTENER_CONFIG_PATH)
    async def set_server(self, body: object) -> str:
        """On the leader, write the address and users of one node's port for replicas to the Raft log."""
        config = unpacked(body, ServerConfig())
        self._node.cluster.require(config.member_id)
        await propose(self._node, self._relays.state, Command(server_config=config))
        return ""


@dataclass(eq=False, kw_only=True)
class ReplicaPortOperations:
    """The admin operations that open, close and show the port for replicas on the node that receives the request."""

    TAG = "server"

    node: RaftDriver
    relays: RelayStateMachine
    channel: Callable[[str], Channel]
    users: UserOperations

    @Route(
        "PUT",
        "/binlog/server/start",
        role=AdminApiRole.OPERATE,
        summary="Listen for replicas on this node",
        audit_words="start/started accepting replicas on {node}",
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
    )
    async def start(self, request: StartServer, call: HttpRequestContext) -> str:
        """Open this node's port for replicas, and save its address and account in the Raft log so that it reopens after
        a restart.
        """
        await self._check_listener_user_allowed(request, call.caller)
        reject_shadowing_restricted_user(self.relays.state.users.values(), request.user)
        listener = (await self._get_channel_after_catch_up(request.channel)).listener
        await listener.start(request.addr, request.user, request.password, admin=request.admin)
        return ""

    async def _check_listener_user_allowed(self, request: StartServer, caller: AdminApiCaller) -> None:
        """Raise ForbiddenError if the account that `server start` would create needs rights that the caller lacks, or
        would override an existing account that the caller may not change.
        """
        if caller.role < AdminApiRole.ADMIN:
            if request.admin:
                raise ForbiddenError(
                    "only an administrator can give the admin right to the account that `server start` creates",
                    hint="omit `admin`",
                )
            if self.users.has_admin_named(request.user):
                # Refuse an existing administrator's name, because the account that `server start` creates would
                # override that administrator's account on this node.
                raise ForbiddenError(
                    f"user {request.user} is an administrator, so only an administrator may use "
                    "that name for `server start`",
                    hint="repeat `kingbus server start` with a different --user",
                )
        # Only an unrestricted administrator may create a node-local account that overrides a cluster-wide account of
        # the same name. Other callers cannot list all accounts, so they would not notice the conflict.
        if (caller.role < AdminApiRole.ADMIN or caller.channel) and await self._would_shadow_cluster_user(request):
            raise ForbiddenError(
                "the listener's user (the account that `server start` creates) would override "
                f"the cluster-wide user {request.user} on this node",
                hint="repeat `kingbus server start` with a different --user",
            )

    async def _would_shadow_cluster_user(self, request: StartServer) -> bool:
        """Return whether `server start` would create a node-local account that overrides a cluster-wide account of the
        same name, and does not do so already.
        """
        accounts = [(each.name, each.host, each.listener_of) for each in self.users.all()]
        if (request.user, ANY_HOST, []) not in accounts:
            return False
        return (await self.status(request.channel)).user != request.user

    @Route(
        "PUT",
        "/binlog/server/stop",
        role=AdminApiRole.OPERATE,
        summary="Stop accepting replicas on this node",
        audit_words="stop/stopped accepting replicas on {node}",
        body_is_optional=True,
        error_statuses=WRITE_ROUTE_ERROR_STATUSES,
    )
    async def stop(self, request: OfChannel) -> str:
        """Close this node's port for replicas and end their binlog streams. The port stays closed after a restart."""
        await (await self._get_channel_after_catch_up(request.channel)).listener.stop()
        return ""

    async def _get_channel_after_catch_up(self, name: str) -> Channel:
        """Look up a channel after this node has applied the latest Raft log entries, because another node may just have
        added or removed the channel.
        """
        if name:
            with contextlib.suppress(KingbusError):
                await catch_up(self.node)
        return self.channel(name)

    @Route(
        "GET",
        "/binlog/server/status",
        role=AdminApiRole.READ,
        summary="This node's listener and its replicas",
        error_statuses=(404,),
        has_large_reply=True,
    )
    async def status(self, channel: ChannelName = "") -> ServerStatusData:
        of = self.channel(channel)
        shown = describe_listener_status(
            of.relay.state, of.relay.state.servers.get(self.node.status().member_id), running=of.listener.is_running
        )
        replicas = await trio.to_thread.run_sync(describe_connected_replicas, of.listener.replicas())
        return shown.model_copy(update={"slaves": replicas})

    @Route(
        "GET",
        "/binlog/server/newest",
        role=AdminApiRole.READ,
        summary="Show the binlog position of the newest transaction",
        error_statuses=(404,),
    )
    async def newest(self, channel: ChannelName = "") -> NewestData:
        """Return the binlog file and position of the newest transaction. `kingbus server check` reads that transaction
        from every node to test that replicas are served.
        """
        log, is_current = self.channel(channel).relay, False
        with contextlib.suppress(UnavailableError):
            await catch_up(self.node)
            is_current = True
        with log.guard_long_read():
            found = await find_newest_transaction(log)
        if found is not None:
            return NewestData(
                file=found.file, position=found.position, end=found.end, gtid=found.gtid or None, is_current=is_current
            )
        files = log.state.files
        return NewestData(
            file=files[-1].served_name if files else None,
            position=max(FIRST_EVENT_POSITION, files[-1].cut_position if files else 0),
            end=None,
            gtid=None,
            is_current=is_current,
        )

    @Route(
        "GET",
        "/binlog/server/nodes",
        role=AdminApiRole.READ,
        summary="List the nodes that replicas can connect to",
        reveals_no_table_data=True,
        error_statuses=(404,),
    )
    def nodes(self, channel: ChannelName = "") -> ReplicaSourcesData:
        """List the nodes that accept replicas, with the settings that a replica needs to fail over between
        these nodes.
        """
        properties, state = self.channel(channel).properties, self.channel(channel).relay.state
        return ReplicaSourcesData(
            group_name=properties.group_name,
            flavor=properties.flavor,
            version=properties.version,
            by_position=properties.gtid_mode != "ON",
            tls_source=get_tls_source(state.source, state.source_config),
            primary_ids=properties.mariadb_primary_server_ids(),
            purged_gtid_set=properties.gtid_purged(),
            nodes=[
                SourceNodeData(
                    name=node.name,
                    host=node.host,
                    port=node.port,
                    up=node.is_up,
                    leader=node.leads,
                    leaving=node.is_leaving,
                )
                for node in properties.source_nodes()
                # List no nodes until a new cluster has generated its permanent id, because the group name that replicas
                # store for connection failover may change until then.
                if self.relays.state.has_final_server_ids
            ],
        )


def describe_listener_status(state: RelayState, config: ServerConfig | None, *, running: bool) -> ServerStatusData:
    """Build the admin API's status of the port on which this node serves replicas. The caller fills in the connected
    replicas (`slaves`).
    """
    users = list(config.users) if config is not None else []
    return ServerStatusData(
        status="running" if running else "stopped",
        addr=config.address if config is not None else "",
        user=users[0].name if users else "",
        slaves=[],
        current_gtid=state.last_complete_gtid,
        last_binlog_file=state.visible.served_name,
        last_file_position=state.visible.position,
        executed_gtid_set=str(state.executed),
        purged_gtid_set=str(state.purged.subtract(state.waived_gtids)),
    )


def describe_connected_replicas(attached: Iterable[ReplicaStatus]) -> list[ReplicaData]:
    """Convert the status of each replica that is connected to this node to its admin API model.
    Call this in a thread, because there may be thousands.
    """
    return [describe_replica(each) for each in attached]
