"""Executes administrative SQL statements, such as START REPLICA and CREATE USER, by calling the admin API's operations.
It implements the interface in `relay.sql.administration`, and knows nothing of SQL parsing or connections.

Each change is forwarded to the Raft leader, and returns once this node has applied it. A refusal becomes the matching
MySQL error, or else error 1105. Passwords are hashed before they leave this node.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import trio

from kingbus.admin.api.errors import status_of
from kingbus.admin.api.schema import member_id_text
from kingbus.admin.api.validation import validated
from kingbus.admin.channels.filtered_replicas import FILTERED_REPLICA_PATH
from kingbus.admin.channels.models import ChangeSource
from kingbus.admin.channels.source import CHANGE_SOURCE_PATH, FORGET_SOURCE_PATH, START_SOURCE_PATH, STOP_SOURCE_PATH
from kingbus.admin.channels.source_change import apply_change_source_sql
from kingbus.admin.files.purges import PURGE_PATH
from kingbus.admin.service.additions import SqlSourceChange
from kingbus.admin.service.operations import AdminOperationRegistry
from kingbus.admin.users.changes import CHANGE_USERS_PATH
from kingbus.admin.users.models import ChangeUsers
from kingbus.admin.users.plan import (
    encode_password_verifiers,
    list_users_for_listener,
    node_local_user_names,
    remove_node_local_users,
    set_node_local_user_passwords,
)
from kingbus.base.errors import KingbusError
from kingbus.base.pb.command_pb2 import ServerConfig, User
from kingbus.cluster.node.machine import ThreadRunner
from kingbus.mysql.protocol.auth import PasswordHashError
from kingbus.mysql.protocol.errors import (
    MySQLError,
    grant_to_unknown_user_error,
    internal_error,
    io_thread_running_error,
    no_source_configured_error,
    no_such_grant_error,
    password_policy_error,
    replication_running_error,
    unknown_binlog_file_error,
    user_operation_failed_error,
)
from kingbus.relay.accounts.users import (
    RelayUserAccount,
    allows_native_password,
    build_user_record,
    matches_stored_password,
)
from kingbus.relay.source.status import ReceiverStatus
from kingbus.relay.sql.admin_statements import AccountSpecification, UserStatement, UserStatementKind
from kingbus.relay.sql.administration import ExecutingUser, SourceSettingsChange, SqlWarningNote
from kingbus.relay.state.accounts import ANY_HOST, account_key, get_user_account_key
from kingbus.relay.state.relay_state import RelayState
from kingbus.relay.state.suspects import get_table_filter_user

_SQL_STATEMENT_BY_USER_ACTION: Final[Mapping[UserStatementKind, str]] = {
    "create": "CREATE USER",
    "password": "ALTER USER",
    "drop": "DROP USER",
    "grant": "GRANT",
    "revoke": "REVOKE",
}
"""Maps each kind of account change to the SQL statement name that MySQL's error 1396 ("Operation CREATE USER failed for
...") shows.
"""
SQL_WARNING_NOTES_MAX: Final = 64
"""The maximum number of notes that one statement leaves for SHOW WARNINGS. It equals the default of `max_error_count`
before MySQL 8.0.
"""


@dataclass(eq=False, repr=False, kw_only=True)
class AdminSqlStatementExecutor:
    """Executes administrative SQL statements, such as START REPLICA or CREATE USER, for one replication channel.

    `channel` is that channel's name, and `others` returns the executors of the other channels by name.
    `own_receiver` returns this node's local replication status. `own_users` returns the accounts that `server start`
    created on this node, and `cluster_users` the cluster-wide ones. `users_applied` is called after the users in the
    Raft log have changed.
    """

    operations: AdminOperationRegistry
    state: Callable[[], RelayState]
    own_receiver: Callable[[], ReceiverStatus]
    own_users: Callable[[], Sequence[User]]
    users_applied: Callable[[], None]
    runner: ThreadRunner
    cluster_users: Callable[[], Mapping[str, User]]
    channel: str = ""
    others: Callable[[], Mapping[str, AdminSqlStatementExecutor]] = dict
    _hashing: trio.Lock = field(default_factory=trio.Lock, init=False)

    async def _forward_to_leader(self, method: str, path: str, body: object) -> Any:
        return await self.operations.forward(method, path, self._add_channel_to_body(body))

    def _add_channel_to_body(self, body: object) -> object:
        if not self.channel:
            return body
        return {**(body if isinstance(body, dict) else {}), "channel": self.channel}

    def for_channel(self, name: str) -> AdminSqlStatementExecutor | None:
        """Return the `AdminSqlStatementExecutor` for the replication channel `name`, or None if this node has no such
        channel.
        """
        return self if name == self.channel else self.others().get(name)

    # --- receiver -------------------------------------------------------------------------------

    async def receiver(self) -> ReceiverStatus:
        """Return the status of replication from the source as the leader reports it, or this node's own idle status if
        no leader answers.
        """
        try:
            status = await self.operations.sources.receiver(self.channel, wait=False)
        except KingbusError:
            return self.own_receiver()
        return ReceiverStatus(
            status=status["status"],
            error=status["error"],
            address=status["current_addr"] or "",
            seconds_behind_source=status["seconds_behind_source"],
        )

    @property
    def _is_replication_started(self) -> bool:
        config = self.state().source_config
        return config is not None and config.started

    async def change_source(self, change: SourceSettingsChange, *, is_admin: bool = False) -> None:
        """Execute CHANGE REPLICATION SOURCE TO."""
        body = asdict(change)
        try:
            named = SqlSourceChange(channel=self.channel, addresses=self._source_address_in_change(body))
            async with self.operations.added.around_request(named, is_admin):
                await self._run_request_on_leader(("PUT", CHANGE_SOURCE_PATH, body), conflict=io_thread_running_error())
        except MySQLError:
            raise
        except KingbusError as error:
            raise internal_error(error.explain()) from error

    def _source_address_in_change(self, change: Mapping[str, Any]) -> list[str]:
        """Return, as a one-item list, the new source address that a CHANGE REPLICATION SOURCE TO statement sets. Return
        an empty list if the statement has no SOURCE_HOST or is invalid.
        """
        # Ignore an invalid change here, because the leader will refuse it with an explanation.
        with suppress(KingbusError):
            if change["host"]:
                request = validated(ChangeSource, change)
                return apply_change_source_sql(self.state().source_config, request).addresses[:1]
        return []

    async def start_receiver(self) -> bool:
        """Execute START REPLICA, and return whether replication was stopped before."""
        config = self.state().source_config
        if config is None or not config.addresses:
            raise no_source_configured_error()
        was_started = config.started
        # Forward START REPLICA to the leader even if replication is already started, because that makes a relay in the
        # state `error` try again.
        await self._run_request_on_leader(("PUT", START_SOURCE_PATH, {}))
        return not was_started

    async def stop_receiver(self) -> bool:
        """Execute STOP REPLICA, and return whether replication was started before."""
        was_started = self._is_replication_started
        await self._run_request_on_leader(("PUT", STOP_SOURCE_PATH, None))
        return was_started

    async def forget_source(self) -> None:
        """Execute RESET REPLICA ALL."""
        await self._run_request_on_leader(("PUT", FORGET_SOURCE_PATH, None), conflict=replication_running_error())

    async def check_table_filter(self, server_uuid: str, user: RelayUserAccount) -> None:
        """Refuse a replica that would miss cascaded changes, unless it has read as this user before."""
        stored = self.cluster_users().get(user.key)
        if stored is not None and get_table_filter_user(self.state().choice, server_uuid) != user.name:
            await self.operations.build_capture_checker(self.channel).check_new_replica(stored)

    async def record_table_filtered_replica(self, server_uuid: str, user: str) -> None:
        """Record that a replica receives only some tables, so that it is never promoted to source."""
        if get_table_filter_user(self.state().choice, server_uuid):
            return
        try:
            await self._forward_to_leader("PUT", FILTERED_REPLICA_PATH, {"server_uuid": server_uuid, "user": user})
        except KingbusError as error:
            raise internal_error(
                f"cannot record that this replica reads only some tables: {error.explain()}"
            ) from error

    async def _run_request_on_leader(
        self, request: tuple[str, str, object], *, conflict: MySQLError | None = None
    ) -> None:
        try:
            await self._forward_to_leader(*request)
        except KingbusError as error:
            if conflict is not None and status_of(error) == 409:
                raise conflict from error
            raise internal_error(error.explain()) from error

    async def wait_for_latest_users(self) -> None:
        """Wait until this node has applied all committed changes, so that its listeners know the current users."""
        try:
            await self.operations.catch_up()
        except KingbusError as error:
            raise internal_error(error.explain()) from error
        self.users_applied()

    async def write_audit_log_entry(
        self, change: str, *, by: ExecutingUser, refusal: str, names_channel: bool = False
    ) -> None:
        """Write an administrative SQL statement (`change`) to the audit log, with the user who ran it and the reason if
        it was refused.
        """
        if self.channel and not names_channel:
            change = f"{change} (channel {self.channel})"
        await self.operations.audit.record_request(who=by.user, address=by.host, action=change, refusal=refusal)

    # --- files ----------------------------------------------------------------------------------

    async def purge_binary_logs(self, *, to: str, before: float | None) -> Sequence[SqlWarningNote]:
        """Execute PURGE BINARY LOGS, and return a SQL note for each replica that can no longer replicate because it
        needs a purged file.
        """
        when = datetime.fromtimestamp(before, UTC).isoformat() if before is not None else ""
        body = {"before": when} if when else {"to": to}
        lost: list[dict[str, str]] = []
        # Purge even if the affected replicas cannot be listed.
        with suppress(KingbusError):
            lost = await self._forward_to_leader("GET", PURGE_PATH, body)
        try:
            await self._forward_to_leader("POST", PURGE_PATH, body)
        except KingbusError as error:
            raise (unknown_binlog_file_error() if status_of(error) == 404 else internal_error(str(error))) from error
        return [
            (
                1105,
                (
                    f"after this purge, replica {each['host']} {each['uuid']} needs purged files and is cut off from "
                    "replication"
                ),
            )
            for each in lost[:SQL_WARNING_NOTES_MAX]
        ]

    # --- users ----------------------------------------------------------------------------------

    def users(self) -> Sequence[RelayUserAccount]:
        """List the accounts that may log in at this node: those from `kingbus server start`, and the
        cluster-wide ones.
        """
        return list_users_for_listener(self.cluster_users(), self.own_users(), self.state().channel)

    async def change_users(self, order: UserStatement) -> Sequence[str]:
        """Execute CREATE USER, ALTER USER, DROP USER, GRANT or REVOKE."""
        if order.action in {"drop", "password"} and (own := self._node_local_account_keys(order)):
            if order.action == "drop":
                await self._change_node_local_users(order, partial(remove_node_local_users, names=own))
            else:
                those = await self._build_change_users_body(
                    replace(order, users=_statement_users_matching_keys(order, own))
                )
                request = ChangeUsers.model_validate(those)
                await self._change_node_local_users(order, partial(set_node_local_user_passwords, order=request))
            # The node-local accounts from `server start` are handled above. Apply the rest of the statement to the
            # cluster-wide accounts, including any that share a name with a node-local account.
            others = {
                key
                for key in _account_keys_in_statement(order)
                if key not in own - self._account_keys_in_channel(order.within)
            }
            order = replace(order, users=_statement_users_matching_keys(order, others))
            if not order.users:
                return []
        body = await self._build_change_users_body(order)
        try:
            left_out: Sequence[str] = await self.operations.forward("PUT", CHANGE_USERS_PATH, body)
        except KingbusError as error:
            raise _to_mysql_user_error(order, error) from error
        self.users_applied()
        return left_out

    async def _build_change_users_body(self, order: UserStatement) -> dict[str, Any]:
        """Convert an account statement such as CREATE USER to the body of a `ChangeUsers` request for the Raft leader,
        replacing passwords by their hashes.
        """
        body: dict[str, Any] = {
            "action": order.action,
            "users": [
                {
                    **_account_request_fields(user),
                    **(await self._compute_password_verifiers(user) if _sets_password(order, user) else {}),
                }
                for user in order.users
            ],
            "rights": sorted(order.rights),
            "lenient": order.lenient,
        }
        if order.require is not None and (order.require.kind or order.action != "create"):
            body["require"] = asdict(order.require)
        if order.within:
            body["within"] = order.within
        return body

    def _account_keys_in_channel(self, within: int) -> set[str]:
        """Return the keys (user name and host) of the accounts that are restricted to the replication channel numbered
        `within`, or of all accounts if `within` is 0.
        """
        users = self.cluster_users()
        return {key for key, user in users.items() if within in {0, user.channel}}

    def _current_listener_configs(self) -> dict[int, ServerConfig]:
        """Return the address and accounts of each node's port for replicas on this channel, keyed by member id. Nodes
        that were removed from the cluster are omitted.
        """
        members = {each.id for each in self.operations.members.cluster()}
        servers = self.state().servers.items()
        return {number: server for number, server in servers if member_id_text(number) in members}

    def _node_local_account_keys(self, order: UserStatement) -> set[str]:
        """Return the keys of the accounts in a DROP USER or ALTER USER statement that `kingbus server start` created on
        single nodes rather than cluster-wide.

        Raises MySQLError if the statement also names an unknown account, because it takes several steps and must not
        fail halfway.
        """
        if order.within not in {0, self.state().channel}:
            return set()
        keys = _account_keys_in_statement(order)
        own = node_local_user_names(self._current_listener_configs()) & keys
        if own and not (order.lenient or keys <= own | self._account_keys_in_channel(order.within)):
            accounts = ",".join(map(str, order.users))
            raise user_operation_failed_error(_SQL_STATEMENT_BY_USER_ACTION[order.action], accounts)
        return own

    async def _change_node_local_users(
        self, order: UserStatement, change: Callable[[Mapping[int, ServerConfig]], list[ServerConfig]]
    ) -> None:
        try:
            for config in change(self._current_listener_configs()):
                await self.operations.servers.store(config)
        except KingbusError as error:
            raise _to_mysql_user_error(order, error) from error
        self.users_applied()

    async def _compute_password_verifiers(self, user: AccountSpecification) -> dict[str, str]:
        assert user.user is not None
        stored = self._stored_account_copies(user)
        native = user.native
        if native is None:
            native = allows_native_password(stored[0] if stored else None)
        try:
            # Hash only one password at a time. Each hash occupies for 50 ms a worker thread that replicas' binlog reads
            # also need, and any user could change their password on many connections at once.
            async with self._hashing:
                made = await self._find_user_with_password(stored, user, native=native) if user.retain else None
                if made is None:
                    made = await self.runner(_build_user_with_password, user.user, user.password or "", native)
        except PasswordHashError as error:
            raise password_policy_error() from error
        return encode_password_verifiers(made)

    def _stored_account_copies(self, user: AccountSpecification) -> list[User]:
        """Return every stored record of this account: the cluster-wide record, and the separate record on each node
        where `server start` created an account of the same name.
        """
        key = account_key(user.user or "", user.host)
        own = (each for server in self._current_listener_configs().values() for each in server.users)
        found = (self.cluster_users().get(key), *own)
        return [each for each in found if each is not None and get_user_account_key(each) == key]

    async def _find_user_with_password(
        self, stored: Iterable[User], user: AccountSpecification, *, native: bool
    ) -> User | None:
        """For ALTER USER ... RETAIN CURRENT PASSWORD, return the stored account record that already has the new
        password, or None.

        A match means that the statement is being repeated. The repeat must not overwrite the retained old password with
        the new one.
        """
        for each in stored:
            if bool(each.native_verifier) == native and await self.runner(
                matches_stored_password, each, user.password or ""
            ):
                return each
        return None


def _account_keys_in_statement(order: UserStatement) -> set[str]:
    return {account_key(user.user or "", user.host) for user in order.users}


def _statement_users_matching_keys(order: UserStatement, keys: Collection[str]) -> tuple[AccountSpecification, ...]:
    return tuple(each for each in order.users if account_key(each.user or "", each.host) in keys)


def _account_request_fields(user: AccountSpecification) -> dict[str, str | bool]:
    assert user.user is not None
    named: dict[str, str | bool] = {"name": user.user}
    if user.host != ANY_HOST:
        named["host"] = user.host
    return named | {name: True for name in ("retain", "discard") if getattr(user, name)}


def _sets_password(order: UserStatement, user: AccountSpecification) -> bool:
    """Return whether the statement sets this user's password. CREATE USER always does."""
    return order.action == "create" or (order.action == "password" and user.password is not None)


def _build_user_with_password(name: str, password: str, native: bool) -> User:
    return build_user_record(name, password, (), native=native)


def _to_mysql_user_error(order: UserStatement, error: KingbusError) -> MySQLError:
    accounts = ",".join(map(str, order.users))
    match status_of(error), order.action:
        case 404, "grant":
            return grant_to_unknown_user_error()
        case 404, "revoke":
            return no_such_grant_error(order.users[0].user or "", order.users[0].host)
        case (404, _) | (409, "create"):
            return user_operation_failed_error(_SQL_STATEMENT_BY_USER_ACTION[order.action], accounts)
        case _:
            return internal_error(error.explain())
