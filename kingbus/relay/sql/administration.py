"""Executes administrative SQL statements on the relay, such as CHANGE REPLICATION SOURCE and CREATE USER.

This module checks the user's privileges, interprets the options, and chooses the MySQL errors. The changes are made
through the `ClusterAdministration` interface, so this module must not depend on the cluster. Passwords are passed on
and never stored here.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from kingbus.base.inputs.logins import PASSWORD_IN_NAME_MESSAGE, name_contains_password
from kingbus.mysql.protocol.errors import (
    invalid_source_option_error,
    no_such_channel_error,
    not_supported_error,
    privilege_required_error,
    user_operation_failed_error,
)
from kingbus.mysql.protocol.resultset import CellValue
from kingbus.relay.accounts.users import ADMIN, OPERATE, RelayUserAccount, has_any_right, long_password_warning
from kingbus.relay.source.status import ReceiverStatus
from kingbus.relay.sql.admin_statements import (
    AdminStatement,
    ChangeSourceStatement,
    FlushStatement,
    ReplicaControlStatement,
    UserStatement,
)
from kingbus.relay.state.accounts import ANY_HOST

PORT_MAX: Final = 65535
HOST_CHARS_MAX: Final = 255
"""The maximum length of a host name, as in MySQL and DNS."""

USERS_PER_STATEMENT_MAX: Final = 100
"""The maximum number of users in one statement. Hashing this many passwords takes 5 s of CPU time."""

SqlWarningNote = tuple[int, str]
"""The code and text of a SHOW WARNINGS row with the level Note."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SourceSettingsChange:
    """The source connection settings given in a CHANGE REPLICATION SOURCE statement. A field that is None keeps its
    stored value.
    """

    host: str | None = None
    port: int | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    ssl: bool | None = None
    ssl_verify: bool | None = None
    ssl_ca: str | None = None
    ssl_cert: str | None = None
    ssl_key: str | None = None


class ClusterAdministration(Protocol):
    """The interface through which SQL statements change the cluster.

    Each method returns after this node has applied the change, and may raise MySQLError.
    """

    def for_channel(self, name: str) -> ClusterAdministration | None:
        """Return the `ClusterAdministration` of the channel with this lower-case name; None if there is no such
        channel.
        """
        ...

    async def receiver(self) -> ReceiverStatus:
        """Return the status of replication from the source, which runs on the Raft leader."""
        ...

    async def purge_binary_logs(self, *, to: str, before: float | None) -> Sequence[SqlWarningNote]:
        """Execute PURGE BINARY LOGS on all nodes: remove the binlog files before the file `to`, or those last written
        before the Unix time `before`.

        Return notes that name the replicas which still need the purged files. Raises MySQLError, such as error 1373 for
        an unknown file.
        """
        ...

    async def change_source(self, change: SourceSettingsChange, *, is_admin: bool) -> None:
        """Store the source's address and credentials without starting replication. Raises MySQL error 3021 while
        replication runs.

        The guards (`kingbus source guard`) send their password to a new address only if an administrator (`is_admin`)
        has set it.
        """
        ...

    async def start_receiver(self) -> bool:
        """Check the source and start replicating from it, for START REPLICA. Return False if replication was already
        running, and raise MySQL error 1200 if no source is configured.
        """
        ...

    async def stop_receiver(self) -> bool:
        """Stop replicating from the source. Return False if replication was not running."""
        ...

    async def forget_source(self) -> None:
        """Remove the source's address, user and password, for RESET REPLICA ALL. Raises MySQL error 3081 while
        replication runs.
        """
        ...

    async def change_users(self, order: UserStatement) -> Sequence[str]:
        """Apply a CREATE USER, ALTER USER, DROP USER, GRANT or REVOKE to the relay's accounts.

        Returns the accounts (name and host, separated by NUL) that IF EXISTS or IF NOT EXISTS skipped, or that REVOKE
        did not change. Raises the MySQL errors 1141, 1396, 1410 and 1819.
        """
        ...

    async def check_table_filter(self, server_uuid: str, user: RelayUserAccount) -> None:
        """Raise MySQLError if the replica with this UUID may not begin to read with the user's list of tables."""
        ...

    async def record_table_filtered_replica(self, server_uuid: str, user: str) -> None:
        """Record in the Raft log that the replica with this UUID replicates as a user limited to some tables, so that
        the replica is never promoted. If that is already recorded, this succeeds even without a Raft leader.
        """
        ...

    async def wait_for_latest_users(self) -> None:
        """Wait until this node has applied the latest changes to users, because it may lag behind the other members."""
        ...

    async def write_audit_log_entry(
        self, change: str, *, by: ExecutingUser, refusal: str, names_channel: bool = False
    ) -> None:
        """Write the description `change` of a statement executed by the user `by` to the audit log.
        `refusal` is the error if the statement was refused.

        The name of the replication channel to which the client is connected is added, unless `names_channel` says that
        `change` already has a FOR CHANNEL clause.
        """
        ...

    def users(self) -> Sequence[RelayUserAccount]:
        """Return all users that may log in at this node."""
        ...


class ExecutingUser(Protocol):
    """The user that executes the statement."""

    @property
    def user(self) -> str: ...
    @property
    def host(self) -> str: ...
    @property
    def account_host(self) -> str:
        """The host part of the account, as in CURRENT_USER()."""
        ...

    @property
    def rights(self) -> frozenset[str]: ...
    @property
    def restricted_to_channel_id(self) -> int:
        """The id of the only channel that the user may access and change; 0 if the user is not limited to
        one channel.
        """
        ...

    def is_own_account(self, user: str | None, host: str) -> bool:
        """Return whether `user`@`host` is the account that is executing the statement. A `user` of None stands for
        CURRENT_USER.
        """
        ...


async def execute_admin_statement(
    statement: AdminStatement, *, by: ExecutingUser, administration: ClusterAdministration
) -> Sequence[SqlWarningNote]:
    """Check the user's rights and execute an administrative statement. Returns the notes for SHOW WARNINGS, or raises
    MySQLError.
    """
    match statement:
        case FlushStatement():
            require(OPERATE, by, "RELOAD")
            # A relay cannot rotate its binlog files, because they mirror the source's files.
            return [(1105, f"FLUSH {statement.flush_targets} has no effect on a relay")]
        case ChangeSourceStatement() | ReplicaControlStatement():
            require(OPERATE, by, "SUPER or REPLICATION_SLAVE_ADMIN")
            if statement.channel:
                found = administration.for_channel(statement.channel.lower())
                if found is None:
                    raise no_such_channel_error(statement.channel)
                administration = found
            if isinstance(statement, ReplicaControlStatement):
                return await _start_stop_or_reset_replica(statement, administration)
            change, notes = build_source_change(statement.options)
            await administration.change_source(change, is_admin=has_any_right(by.rights, ADMIN))
            return notes
        case UserStatement() if _changes_only_own_password(statement, by):
            pass
        case UserStatement():
            require(ADMIN, by, "CREATE USER")
    if len(statement.users) > USERS_PER_STATEMENT_MAX:
        raise not_supported_error(f"changing more than {USERS_PER_STATEMENT_MAX} user accounts in one statement")
    if statement.action == "create" and any(
        name_contains_password(each.user or "", each.password) for each in statement.users
    ):
        raise user_operation_failed_error("CREATE USER", f"an account, which {PASSWORD_IN_NAME_MESSAGE}")
    users = tuple(
        replace(each, user=by.user, host=by.account_host) if each.user is None else each for each in statement.users
    )
    order = replace(statement, users=users, within=by.restricted_to_channel_id)
    left_out = await administration.change_users(order)
    return [
        *(_build_user_unchanged_note(order, key) for key in left_out),
        *_notes_on_rights_left_by_revoke(order, administration.users()),
        *_warn_of_too_long_passwords(order),
    ]


def _changes_only_own_password(order: UserStatement, by: ExecutingUser) -> bool:
    """Return whether the statement changes only the executing user's own password, which needs no privilege."""
    only = order.users[0]
    return (
        (order.action, len(order.users), order.require) == ("password", 1, None)
        and not (only.retain or only.discard)
        and by.is_own_account(only.user, only.host)
    )


def _build_user_unchanged_note(order: UserStatement, key: str) -> SqlWarningNote:
    """Build the note that a user was left unchanged, with MySQL's code and text where MySQL has such a note."""
    name, _, host = key.partition("\0")
    account = f"'{name}'@'{host or ANY_HOST}'"
    match order.action:
        case "create":
            return 3163, f"Authorization ID {account} already exists."
        case "revoke":
            return 1105, f"REVOKE changes nothing: {account} has none of these privileges"
        case _:
            return 3162, f"Authorization ID {account} does not exist."


def _notes_on_rights_left_by_revoke(
    order: UserStatement, users: Iterable[RelayUserAccount]
) -> Iterator[SqlWarningNote]:
    """After a REVOKE, yield a note for SHOW WARNINGS for each account that still has the revoked permission through
    SUPER or BINLOG_ADMIN.
    """
    if order.action != "revoke":
        return
    accounts = {(each.user, each.host) for each in order.users}
    for user in users:
        if (user.name, user.host.text) in accounts and has_any_right(user.rights, *order.rights):
            through = "SUPER" if ADMIN in user.rights else "BINLOG_ADMIN"
            yield (1105, f"after the REVOKE, '{user.name}'@'{user.host.text}' still has this right through {through}")


def _warn_of_too_long_passwords(order: UserStatement) -> Iterator[SqlWarningNote]:
    """Yield a note for each new password that is too long for a replica to use."""
    for each in order.users:
        if warning := long_password_warning(each.user or "", each.password or ""):
            yield 1105, warning


def require(right: str, by: ExecutingUser, privilege: str) -> None:
    if not has_any_right(by.rights, right):
        raise privilege_required_error(privilege)


def changes_own_password(statement: AdminStatement, by: ExecutingUser) -> bool:
    """Return whether the statement sets a new password for the user who executes it."""
    return (
        isinstance(statement, UserStatement)
        and statement.action == "password"
        and any(each.password and by.is_own_account(each.user, each.host) for each in statement.users)
    )


async def _start_stop_or_reset_replica(
    statement: ReplicaControlStatement, administration: ClusterAdministration
) -> Sequence[SqlWarningNote]:
    match statement.action:
        case "START":
            if not await administration.start_receiver():
                return [(3083, _already_running_or_stopped_text(statement, "running"))]
        case "STOP":
            if not await administration.stop_receiver():
                return [(3084, _already_running_or_stopped_text(statement, "stopped"))]
        case "RESET":
            if not statement.is_reset_all:
                raise not_supported_error("RESET REPLICA without ALL: to remove a relay's files, use PURGE BINARY LOGS")
            await administration.forget_source()
    return []


def _already_running_or_stopped_text(statement: ReplicaControlStatement, how: str) -> str:
    return f"Replication thread(s) for channel '{statement.channel}' are already {how}."


# The code below interprets the options of CHANGE REPLICATION SOURCE, such as SOURCE_HOST and SOURCE_SSL.

_IGNORED_OPTION_REASONS: Final = {
    "GET_SOURCE_PUBLIC_KEY": "a relay requests the source's key when it needs it",
    "SOURCE_CONNECT_RETRY": "a relay reconnects after 1 s, growing to 10 s",
    "SOURCE_HEARTBEAT_PERIOD": "a relay requests heartbeats with its own period",
    "SOURCE_RETRY_COUNT": "a relay retries without a limit",
}
"""The options of CHANGE REPLICATION SOURCE that the relay accepts but ignores, each with the reason that SHOW WARNINGS
gives. Replicas commonly set them, and they do not affect the data received.
"""

_FIXED_SOURCE_OPTION_VALUES: Final[Mapping[str, tuple[CellValue, ...]]] = {
    "ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS": ("OFF",),
    "GTID_ONLY": (0, 1),
    "IGNORE_SERVER_IDS": ("",),
    "NETWORK_NAMESPACE": ("",),
    "PRIVILEGE_CHECKS_USER": (None,),
    "REQUIRE_ROW_FORMAT": (0,),
    "REQUIRE_TABLE_PRIMARY_KEY_CHECK": ("STREAM", "OFF"),
    "SOURCE_AUTO_POSITION": (1,),
    "SOURCE_BIND": ("",),
    "SOURCE_COMPRESSION_ALGORITHMS": ("UNCOMPRESSED",),
    "SOURCE_CONNECTION_AUTO_FAILOVER": (0,),
    "SOURCE_DELAY": (0,),
}
"""The options of CHANGE REPLICATION SOURCE that the relay cannot vary, each with the values that it accepts, such as
`SOURCE_DELAY=0`.
"""


def build_source_change(options: Sequence[tuple[str, CellValue]]) -> tuple[SourceSettingsChange, list[SqlWarningNote]]:
    """Convert the options of CHANGE REPLICATION SOURCE into a `SourceSettingsChange`, with a note for each option that
    has no effect.

    Raises error 1210 for an invalid value, and error 1235 for an unsupported value.
    """
    changes: dict[str, CellValue] = {}
    notes: list[SqlWarningNote] = []
    for option, value in options:
        known = _SOURCE_OPTION_PARSERS.get(option)
        if known is not None:
            name, read = known
            changes[name] = read(option, value)
        elif option in _IGNORED_OPTION_REASONS:
            notes.append((1105, f"{option} has no effect: {_IGNORED_OPTION_REASONS[option]}"))
        else:
            allowed = _FIXED_SOURCE_OPTION_VALUES.get(option, ())
            said = value.upper() if isinstance(value, str) else value
            if said not in allowed:
                raise not_supported_error(f"this value of {option} in CHANGE REPLICATION SOURCE")
    change = SourceSettingsChange(**changes)  # type: ignore[arg-type]
    if name_contains_password(change.user or "", change.password):
        raise invalid_source_option_error("SOURCE_USER", f"it {PASSWORD_IN_NAME_MESSAGE}")
    return change, notes


def _parse_string_option(option: str, value: CellValue) -> str:
    if not isinstance(value, str):
        raise invalid_source_option_error(option, "it takes a string")
    return value


def _parse_host_option(option: str, value: CellValue) -> str:
    host = _parse_string_option(option, value)
    if not host or len(host) > HOST_CHARS_MAX or any(sign in host for sign in " \t\r\n/@"):
        raise invalid_source_option_error(option, "the value must be a host name or an IP address")
    return host


def _parse_port_option(option: str, value: CellValue) -> int:
    if not isinstance(value, int) or not 0 < value <= PORT_MAX:
        raise invalid_source_option_error(option, f"it takes a number from 1 to {PORT_MAX}")
    return value


def _parse_boolean_option(option: str, value: CellValue) -> bool:
    if not isinstance(value, int) or value not in {0, 1}:
        raise invalid_source_option_error(option, "it takes 0 or 1")
    return bool(value)


_SOURCE_OPTION_PARSERS: Final[Mapping[str, tuple[str, Callable[[str, CellValue], CellValue]]]] = {
    "SOURCE_HOST": ("host", _parse_host_option),
    "SOURCE_PASSWORD": ("password", _parse_string_option),
    "SOURCE_PORT": ("port", _parse_port_option),
    "SOURCE_SSL": ("ssl", _parse_boolean_option),
    "SOURCE_SSL_CA": ("ssl_ca", _parse_string_option),
    "SOURCE_SSL_CERT": ("ssl_cert", _parse_string_option),
    "SOURCE_SSL_KEY": ("ssl_key", _parse_string_option),
    "SOURCE_SSL_VERIFY_SERVER_CERT": ("ssl_verify", _parse_boolean_option),
    "SOURCE_USER": ("user", _parse_string_option),
}

FREELY_SETTABLE_SOURCE_OPTIONS: Final = frozenset({*_SOURCE_OPTION_PARSERS, *_IGNORED_OPTION_REASONS})
"""The options of CHANGE REPLICATION SOURCE that are not restricted to fixed values."""
