"""Opens and closes the port on which this node accepts replicas (the listener), according to the configuration in the
Raft log.

The Raft log stores the address, the users, and whether the port should be open. `start` binds the port before it stores
anything, so that a port in use changes nothing. `reconcile` applies the stored configuration after a restart and after
every change. The users are set before the port opens, because a replica that connects immediately would otherwise be
refused.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import trio

from kingbus.admin.api.errors import BadRequestError, ConflictError, NotFoundError
from kingbus.admin.users.capture import has_tables_or_queries_as
from kingbus.admin.users.plan import list_users_for_listener
from kingbus.base.errors import KingbusError
from kingbus.base.inputs.addresses import Address
from kingbus.base.log import get_logger
from kingbus.base.pb.command_pb2 import ServerConfig, User
from kingbus.base.texts import quote_sql_string
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.relay.accounts.users import (
    ADMIN,
    REPLICATION,
    build_user_record,
    long_password_warning,
    matches_stored_password,
    stored_fast_auth_digest,
)
from kingbus.relay.replicas.connections import ReplicaStatus
from kingbus.relay.replicas.nodes.neighbours import ReplicaLocationTracker
from kingbus.relay.replicas.proxy.source_access import SourceProxyConnector
from kingbus.relay.replicas.server.binlog_server import BinlogServer
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

_log = get_logger("admin")


RETAINED_LISTENER_ACCOUNTS_MAX: Final = 15
"""Each `kingbus server start` with a new user name keeps the earlier accounts, because replicas may still use them.
This limits how many earlier accounts one node keeps.
"""


@dataclass(eq=False, repr=False, kw_only=True)
class ReplicaPortController:
    """Opens and closes the port on which this node serves one channel's binary log to replicas, following the
    configuration in the Raft log.

    `server` accepts the replicas. `state` returns the served channel's state, and `users` returns the cluster's users.
    `store` writes a configuration to the Raft log and returns once this node has applied it. `neighbours` are the nodes
    that take over the replicas when the listener closes. `catch_up` waits until this node has applied the current Raft
    log.
    """

    server: BinlogServer
    member_id: int
    state: Callable[[], RelayState]
    store: Callable[[ServerConfig], Awaitable[None]]
    runner: ThreadRunner
    users: Callable[[], Mapping[str, User]]
    neighbours: ReplicaLocationTracker | None = None
    catch_up: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint

    def __post_init__(self) -> None:
        self._is_provisional = False
        # Hold this lock from binding the port until its configuration is in the Raft log. Otherwise `reconcile` could
        # close the port because the Raft log does not mention it yet.
        self._lock = trio.Lock()
        self._pending: ServerConfig | None = None
        self._has_ended = False
        self._applied: tuple[object, list[User]] = (None, [])

    @property
    def is_running(self) -> bool:
        """Whether this node's port for replicas is open."""
        return self.server.is_running

    @property
    def address(self) -> Address | None:
        """The address on which this node accepts replicas, with the port number that was actually bound."""
        return self.server.address

    @property
    def source_access(self) -> SourceProxyConnector | None:
        """The connector that forwards the SQL queries of `--queries-as` accounts to the source server, or None if this
        node does not forward queries.
        """
        return self.server.source_access

    def replicas(self) -> Sequence[ReplicaStatus]:
        """List the replicas that are currently connected to this port."""
        return list(self.server.replicas())

    @property
    def stored(self) -> ServerConfig | None:
        """The address, users and state of this node's listener for replicas as the Raft log stores them, or None."""
        return self.state().servers.get(self.member_id)

    async def start(self, address: str, user: str, password: str, *, admin: bool = False) -> None:
        """Open this node's port for replicas at `address`, and save the address and the account in the Raft log.

        Raises ConflictError if the address cannot be bound, and passes on errors from writing to the Raft log. After an
        error, the port is in its previous state.
        """
        requested = Address.parse(address)
        async with self._lock:
            before = self.server.address
            config = await self._build_listener_config(address, user, password, admin=admin)
            # If the port is already open, keep accepting the old password until the new configuration is in the Raft
            # log. Otherwise set the new users first, so that the first replica can log in.
            opens = before != requested
            try:
                if opens:
                    self._load_cluster_and_local_users(config.users)
                    await self._bind_address(requested)
                if config != self.stored:
                    await self.store(config)
            except BaseException:
                # Restore the previous port even if this task was cancelled, because the new port must not stay open
                # when its configuration never reached the Raft log.
                with trio.CancelScope(shield=True):
                    await self._restore_previous_address(before)
                self.reload_accounts()
                raise
            self._load_cluster_and_local_users(config.users)
            self._pending = None

    @property
    def is_moving_replicas_away(self) -> bool:
        """Whether the listener is about to close, and is sending its replicas to other nodes."""
        channel, neighbours = self.state().channel, self.neighbours
        return neighbours is not None and neighbours.is_member_draining_channel(self.member_id, channel)

    async def stop(self) -> None:
        """Stop serving replicas on this node: move them to other nodes, record the stop in the Raft log, and close the
        port and its remaining connections.
        """
        if self.neighbours is None:
            await self._store_stopped_and_close()
            return
        channel = self.state().channel
        try:
            await self.neighbours.move_replicas_away([channel])
            await self._store_stopped_and_close()
        finally:
            self.neighbours.cancel_leaving_announcement(channel)

    async def _store_stopped_and_close(self) -> None:
        async with self._lock:
            self._pending = None
            stored = self.stored
            if stored is not None and stored.started:
                config = copy_protobuf_message(stored)
                config.started = False
                await self.store(config)
            await self.server.stop()

    async def close_for_shutdown(self) -> None:
        """Close the port for replicas because the node is shutting down.

        The Raft log still marks the port as started, so it reopens after a restart, but not in this process.
        """
        self._has_ended = True
        await self.server.stop()

    async def reconcile(self) -> None:
        """Open or close this node's port for replicas, so that it matches the configuration in the Raft log. Raises
        KingbusError if binding fails.
        """
        async with self._lock:
            stored = self.stored
            if stored is None or not stored.started:
                # Update the accounts even though this port is closed, because accounts that are restricted to this
                # replication channel can still log in through the default channel's port.
                self.reload_accounts()
            if stored is None or self._has_ended:
                return
            if not stored.started:
                if self.server.is_running:
                    await self.server.stop()
                return
            self._load_cluster_and_local_users(stored.users)
            await self.server.start(Address.parse(stored.address))

    async def open_port_at_startup(self, address: Address, user: str, password: str) -> None:
        """Open the port for replicas at startup, before its configuration is in the Raft log.
        `store_startup_config` stores the configuration later.

        Raises KingbusError if binding fails.
        """
        # Check for a saved port configuration before the first `await`, because one may arrive through the Raft log in
        # the meantime.
        is_first = self.stored is None
        async with self._lock:
            pending = await self._build_listener_config(str(address), user, password)
            self._load_cluster_and_local_users(pending.users)
            await self.server.start(address)
            self._pending = pending
            self._is_provisional = is_first

    async def open_port_at_new_address(self, address: Address) -> None:
        """Open the port for replicas at a new address, with the same users as before.
        `store_startup_config` later writes the new address to the Raft log.
        """
        async with self._lock:
            pending = copy_protobuf_message(self.stored or ServerConfig())
            pending.started, pending.address = True, str(address)
            self._load_cluster_and_local_users(pending.users)
            await self.server.start(address)
            self._pending = pending

    async def change_password(self, name: str, password: str) -> None:
        """Change the password of an account that `kingbus server start` created on this node, and save it in the Raft
        log.

        Raises NotFoundError if there is no such account, and BadRequestError for an invalid password.
        """
        async with self._lock:
            config = copy_protobuf_message(self.stored or ServerConfig())
            user = next((each for each in config.users if each.name == name), None)
            if user is None:
                raise NotFoundError(f"{name} is not a user that was created by `kingbus server start` on this node")
            made = await self._build_user_record(name, password, user.rights)
            # Clear the rights of the newly built record, because protobuf's MergeFrom would append them to the
            # account's existing rights and duplicate them.
            made.ClearField("rights")
            user.MergeFrom(made)
            await self.store(config)
            self._load_cluster_and_local_users(config.users)

    async def store_startup_config(self) -> None:
        """Write to the Raft log the address and users with which this node opened its port for replicas at startup, and
        then apply the stored configuration.

        If this node replaces a failed node, the Raft log already has the failed node's configuration, which takes
        precedence.
        """
        if self._is_provisional:
            await self.catch_up()
        async with self._lock:
            if self._is_provisional and self.stored is not None:
                self._pending = None
            self._is_provisional = False
            pending = self._pending
            if pending is not None:
                if pending != self.stored:
                    await self.store(pending)
                self._pending = None
        await self.reconcile()

    async def _bind_address(self, address: Address) -> None:
        try:
            await self.server.start(address)
        except KingbusError as error:
            raise ConflictError(str(error)) from error

    async def _restore_previous_address(self, before: Address | None) -> None:
        try:
            if before is None:
                await self.server.stop()
            else:
                await self.server.start(before)
        except KingbusError as error:
            _log.error("listener lost", address=str(before), reason=str(error))

    async def _build_listener_config(
        self, address: str, user: str, password: str, *, admin: bool = False
    ) -> ServerConfig:
        """Build the configuration of this node's port for replicas (address and users) for the Raft log.

        The stored password hash is kept if the user and the password are unchanged. Users from earlier `server start`
        commands are kept, because replicas may still log in as those users.
        """
        earlier = list(self.stored.users) if self.stored is not None else []
        return ServerConfig(
            member_id=self.member_id,
            started=True,
            address=address,
            users=await self._with_user(earlier, user, password, admin=admin) if user else earlier,
            channel=self.state().channel,
        )

    async def _with_user(self, earlier: Sequence[User], user: str, password: str, *, admin: bool) -> list[User]:
        """Return the listener's users, with `user` in the first place."""
        users = [each for each in earlier if each.name == user]
        required = [each.require for each in users if each.HasField("require")]
        others = [each for each in earlier if each.name != user]
        if len(others) >= RETAINED_LISTENER_ACCOUNTS_MAX:
            raise ConflictError(
                f"this node's port for replicas already has {len(others)} other users from "
                "earlier `server start` commands, which is the limit",
                hint="remove a user that no replica needs any more, in SQL: DROP USER "
                f"{quote_sql_string(others[-1].name)}",
            )
        rights = (REPLICATION, ADMIN) if admin else (REPLICATION,)
        if users and (tuple(users[0].rights) != rights or stored_fast_auth_digest(users[0]) is None):
            # Discard the stored user so that the password is hashed again, if the rights have changed or if an older
            # kingbus version stored no digest for `caching_sha2_password` fast logins.
            users = []
        if has_tables_or_queries_as(self.users().get(user, User())):
            _log.warning("the cluster's user of this name replaces the listener's", user=user)
        elif user in self.users():
            _log.warning("the listener's user replaces the cluster's user of this name", user=user)
        if warning := long_password_warning(user, password):
            _log.warning(warning)
        if not users or not await self.runner(matches_stored_password, users[0], password):
            users = [await self._build_user_record(user, password, rights)]
            for each in required:
                users[0].require.CopyFrom(each)
        return [*users[:1], *others]

    async def _build_user_record(self, name: str, password: str, rights: Iterable[str]) -> User:
        try:
            return await self.runner(build_user_record, name, password, rights)
        except KingbusError as error:
            raise BadRequestError(f"password: {error}") from error

    def find_listener_user(self, name: str) -> User | None:
        """Return the account of this name that `kingbus server start` created on this node, or None."""
        users = self.stored.users if self.stored is not None else ()
        return next((each for each in users if each.name == name), None)

    @property
    def node_local_users(self) -> Sequence[User]:
        """The accounts that `kingbus server start` created for this node's port for replicas, as opposed to the
        cluster-wide accounts.
        """
        config = self._pending or self.stored
        return config.users if config is not None else ()

    def reload_accounts(self) -> None:
        """Reload the accounts that may log in at this node's port for replicas from the Raft log."""
        self._load_cluster_and_local_users(self.node_local_users)

    def reload_accounts_if_changed(self) -> None:
        """Reload the accounts that may log in if they have changed in the Raft log, so that a new or changed account
        works at once.
        """
        users, own = self._applied
        # While another task holds the lock to reconfigure the port, do not reload this node's local users from the Raft
        # log. That task may have installed new users which are not in the Raft log yet.
        present = own if self._lock.locked() else list(self.node_local_users)
        if users is not self.users() or present != own:
            self._load_cluster_and_local_users(present)

    def _load_cluster_and_local_users(self, own: Sequence[User]) -> None:
        self._applied = self.users(), list(own)
        self.server.set_users(list_users_for_listener(self.users(), own, self.state().channel))
