"""The errors that are sent to MySQL clients, and `ProtocolError` for malformed input.

The texts are those of MySQL 9.7, word for word, because replicas and tools match on some of them. No text ever contains
a password.
"""

from enum import Enum, auto
from typing import Final

from kingbus.base.errors import KingbusError
from kingbus.base.texts import NEW_RESOURCE_ID_TEXT

_QUOTED_GTID_SET_CHARS_MAX: Final = 256
"""A GTID set that is quoted in the middle of an error message is cut to this many characters, because MySQL clients
keep only the first 511 bytes of a message.
"""


class DumpStopReason(Enum):
    """The internal reason why a replica's binlog stream was stopped with error 1236. The replica itself receives only
    the error's text.
    """

    PURGED = auto()
    PURGED_MEANWHILE = auto()
    BEFORE_START = auto()
    GAP_REACHED = auto()
    REPLICA_AHEAD = auto()
    SHARED_NAME = auto()
    READER_STOP = auto()


class MySQLError(KingbusError):
    """An error in the MySQL protocol's ERR packet format, with an error number, a five-character SQLSTATE and a
    message.
    """

    def __init__(self, code: int, sqlstate: str, message: str, *, stop: DumpStopReason | None = None) -> None:
        assert len(sqlstate) == 5, sqlstate
        assert 0 < code <= 0xFFFF, code
        super().__init__(message)
        self.code = code
        self.sqlstate = sqlstate
        self.message = message
        self.stop = stop

    def __str__(self) -> str:
        return f"{self.code} ({self.sqlstate}): {self.message}"


class ProtocolError(MySQLError):
    """The other side of a connection violated the MySQL protocol. The handler should send this error and close the
    connection.
    """


class BadHandshakeError(ProtocolError):
    """MySQL error 1043: the client's handshake response, its first packet after the server's greeting, is malformed."""

    def __init__(self, detail: str) -> None:
        super().__init__(1043, "08S01", f"Bad handshake: {detail}")


class MalformedPacketError(ProtocolError):
    """A packet is truncated, or a field has an invalid value."""

    def __init__(self, detail: str) -> None:
        super().__init__(1835, "HY000", f"Malformed communication packet: {detail}")
        self.detail = detail


class PacketTooLargeError(ProtocolError):
    """MySQL error 1153: a packet exceeds the size limit that applies to the connection, which is smaller before the
    login than after it.
    """

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            1153, "08S01", f"Got a packet bigger than 'max_allowed_packet' bytes: {size}, the limit is {limit}"
        )


class TooManyGtidUuidsError(ProtocolError):
    """MySQL error 1236: the GTID set in a replica's binlog request has more server UUIDs and tags than
    kingbus accepts.
    """

    def __init__(self, limit: int) -> None:
        super().__init__(1236, "HY000", f"The replica's GTID set names more than {limit} servers and tags")


class ClientMemoryExceededError(ProtocolError):
    """Error 4081: all connections together use more memory than the limit for clients."""

    def __init__(self, limit: int, consumed: int) -> None:
        super().__init__(
            4081, "HY000", f"Global connection memory limit {limit} bytes exceeded. Consumed {consumed} bytes."
        )


class PacketsOutOfOrderError(ProtocolError):
    """MySQL error 1156: a received packet does not have the expected sequence number."""

    def __init__(self, got: int, expected: int) -> None:
        super().__init__(1156, "08S01", f"Got packets out of order: sequence number {got}, expected {expected}")


# The following functions build the errors about connections, logins and privileges.


def too_many_connections_error() -> MySQLError:
    """Build error 1040: the limit of connections is reached."""
    return MySQLError(1040, "08004", "Too many connections")


def insecure_transport_error() -> MySQLError:
    """Build error 3159: TLS is required, and this connection does not use it."""
    return MySQLError(
        3159, "HY000", "Connections using insecure transport are prohibited while --require_secure_transport=ON."
    )


def access_denied_error(user: str, host: str, *, using_password: bool) -> MySQLError:
    """Build error 1045 for a wrong password, an unknown user, or no right to register as a replica."""
    said = "YES" if using_password else "NO"
    return MySQLError(1045, "28000", f"Access denied for user '{user}'@'{host}' (using password: {said})")


def database_access_denied_error(user: str, host: str, database: str) -> MySQLError:
    """Build MySQL error 1044 for a database that does not exist or that the user may not access.
    The message does not reveal which of the two applies.
    """
    return MySQLError(
        1044,
        "42000",
        f"Access denied for user '{user}'@'{host}' to database '{database[:64]}': a relay "
        "has the source's databases only for users with --queries-as",
    )


def unknown_database_error(database: str) -> MySQLError:
    """Build error 1049 for a request for the tables of a database that does not exist."""
    return MySQLError(1049, "42000", f"Unknown database '{database[:64]}'")


def no_database_selected_error() -> MySQLError:
    """Build error 1046: the statement needs a current database."""
    return MySQLError(1046, "3D000", "No database selected")


def privilege_required_error(privilege: str) -> MySQLError:
    """Build error 1227 for a user who lacks the privilege for an operation."""
    return MySQLError(
        1227, "42000", f"Access denied; you need (at least one of) the {privilege} privilege(s) for this operation"
    )


def unsupported_auth_error() -> MySQLError:
    """Build error 1251: the client supports none of the authentication plugins."""
    return MySQLError(
        1251,
        "08004",
        "Client does not support authentication protocol requested by server; consider upgrading MySQL client",
    )


def server_shutdown_error() -> MySQLError:
    """Build MySQL error 1053, "Server shutdown in progress", for clients of a kingbus node that is shutting down."""
    return MySQLError(1053, "08S01", "Server shutdown in progress")


def installing_snapshot_error() -> MySQLError:
    """Build MySQL error 1105 for a client that cannot be served while this node installs a Raft snapshot. A replica
    retries after error 1105, whereas error 1236 would stop it.
    """
    return MySQLError(1105, "HY000", "This relay node is installing a snapshot, try again later")


def node_catching_up_error() -> MySQLError:
    """Build MySQL error 1053 for a login that cannot be checked yet, because this node is still catching up.

    Error 1045 would wrongly suggest a bad password. A replica goes on to its next source only after an error that it
    counts as one of the network, and otherwise stops for good.
    """
    return MySQLError(1053, "08S01", "This relay node is catching up, try again later")


def log_differs_error() -> MySQLError:
    """Build MySQL error 1053 of a node whose log differs. The replica retries, maybe at another node."""
    return MySQLError(1053, "08S01", "The log of this relay node differs from other members', see `kingbus status`")


def outside_majority_error() -> MySQLError:
    """Build MySQL error 1105 for a replica's monitor, which then asks the next node for the list of sources."""
    return MySQLError(1105, "HY000", "This relay node does not reach a majority of its cluster; ask another node")


def node_waiting_error() -> MySQLError:
    """Build MySQL error 1053 of a node that waits on an empty data directory.

    Replicas count this error as one of the network, so they try again, or go on to their next source.
    """
    text = "This kingbus node waits on an empty data directory, and serves nothing yet; see `kingbus status`"
    return MySQLError(1053, "08S01", text)


def source_version_unknown_error() -> MySQLError:
    """Build MySQL error 1053 for a MariaDB replica that came before the relay's first source. The replica retries."""
    return MySQLError(1053, "08S01", "This relay node does not know its source's version yet, try again later")


def greeted_as_mysql_error(remedy: str) -> MySQLError:
    """Build error 1053 for a MariaDB replica of a MariaDB source that was greeted with a MySQL version.

    The replica ignores any error at this point that does not look like a lost connection.
    """
    return MySQLError(1053, "08S01", f"This port announces MySQL, so the replica would drop its GTIDs. {remedy}")


def internal_error(message: str) -> MySQLError:
    """Build error 1105, MySQL's general error, with this message."""
    return MySQLError(1105, "HY000", message)


# The following functions build the errors with which SQL statements and commands are refused.


def unknown_command_error() -> MySQLError:
    """Build error 1047 for an unsupported command."""
    return MySQLError(1047, "08S01", "Unknown command")


def unknown_prepared_stmt_error(statement_id: int) -> MySQLError:
    """Build error 1243 for an unknown prepared statement."""
    return MySQLError(
        1243, "HY000", f"Unknown prepared statement handler ({statement_id}) given to mysqld_stmt_execute"
    )


def too_many_prepared_statements_error(limit: int) -> MySQLError:
    """Build error 1461 for too many or too long prepared statements on one connection."""
    return MySQLError(
        1461, "42000", f"Can't create more than max_prepared_stmt_count statements (current value: {limit})"
    )


def syntax_error(near: str, line: int = 1) -> MySQLError:
    """Build error 1064. `near` is the rest of the statement, from the unexpected word on."""
    return MySQLError(
        1064,
        "42000",
        "You have an error in your SQL syntax; check the manual that corresponds to your MySQL "
        f"server version for the right syntax to use near '{near[:80]}' at line {line}",
    )


def not_supported_error(what: str) -> MySQLError:
    """Build MySQL error 1235 for a statement or feature `what` that is valid in MySQL, but that kingbus does not
    implement.
    """
    return MySQLError(1235, "42000", f"This version of MySQL doesn't yet support '{what[:80]}'")


def relay_has_no_tables_error(what: str) -> MySQLError:
    """Build MySQL error 1235 for a query or program that needs table data. The message explains that kingbus stores
    only binlogs, and how to forward queries to the source.
    """
    return MySQLError(
        1235,
        "42000",
        f"{what[:80]}: this server is a relay of binary logs and holds no tables. Ask the source or one of its "
        "replicas, or let this user's statements pass through: kingbus user set NAME --queries-as SOURCE_USER",
    )


def table_filter_denied_error(what: str) -> MySQLError:
    """Build MySQL error 1227 for a statement that is refused because the user may see only certain tables (`--tables`),
    and the result could reveal other tables.
    """
    return MySQLError(1227, "42000", f"{what} is refused for a user with --tables")


def source_unavailable_error(reason: str) -> MySQLError:
    """Build MySQL error 1429 for a statement that cannot be forwarded because the source server is unreachable. Its
    SQLSTATE 08S01 makes drivers retry.
    """
    return MySQLError(1429, "08S01", f"The relay cannot pass this statement to its source: {reason}")


def source_login_refused_error(user: str, reason: str) -> MySQLError:
    """Build MySQL error 1045 for a statement that cannot be forwarded, because the source server rejects the login of
    `user`, the account configured with `--queries-as`.
    """
    return MySQLError(
        1045,
        "28000",
        f"The relay cannot log in to its source as '{user}': {reason[:250]}. Correct the account there, or store its "
        "password: kingbus user set NAME --queries-as SOURCE_USER --queries-password-file FILE",
    )


def source_token_refused_error(user: str, reason: str) -> MySQLError:
    """Build the same error as `source_login_refused_error`, for an account that logs in with tokens."""
    return MySQLError(
        1045,
        "28000",
        f"The relay cannot log in to its source as '{user}': {reason[:170]}. Let each node's AWS identity "
        f"rds-db:connect as that account. {NEW_RESOURCE_ID_TEXT}",
    )


def source_session_ended_error(reason: str) -> MySQLError:
    """Build MySQL error 1152 (aborted connection) for a client whose statements are forwarded to the source server,
    when the connection to that server is lost.
    """
    return MySQLError(1152, "08S01", f"The session at the source has ended: {reason}")


def evaluation_step_limit_error(of: str, limit: int) -> MySQLError:
    """Build MySQL error 3170 (capacity exceeded) for an SQL statement whose evaluation takes more than `limit` steps.
    MySQL itself uses this number for memory limits.
    """
    return MySQLError(
        3170,
        "HY000",
        f"Capacity of {limit} steps for '{of[:64]}' exceeded. The statement needs more "
        "computation than the relay allows for one statement",
    )


def unknown_column_error(name: str, where: str) -> MySQLError:
    """Build error 1054 for an unknown column. `where` names the clause, such as "field list"."""
    return MySQLError(1054, "42S22", f"Unknown column '{name[:64]}' in '{where}'")


def unknown_system_variable_error(name: str) -> MySQLError:
    """Build error 1193 for an unknown system variable."""
    return MySQLError(1193, "HY000", f"Unknown system variable '{name[:64]}'")


def unknown_character_set_error(name: str) -> MySQLError:
    """Build error 1115 for an unknown character set."""
    return MySQLError(1115, "42000", f"Unknown character set: '{name[:64]}'")


def wrong_variable_value_error(name: str, value: str) -> MySQLError:
    """Build error 1231 for an invalid value of a variable."""
    return MySQLError(1231, "42000", f"Variable '{name[:64]}' can't be set to the value of '{value[:200]}'")


def user_variable_name_too_long_error(name: str) -> MySQLError:
    """Build error 3061: the name of a user variable is too long."""
    return MySQLError(3061, "42000", f"User variable name '{name[:100]}' is illegal")


def read_only_variable_error(name: str) -> MySQLError:
    """Build error 1238 for an attempt to set a read-only variable."""
    return MySQLError(1238, "HY000", f"Variable '{name[:64]}' is a read only variable")


def unknown_function_error(name: str) -> MySQLError:
    """Build error 1305 for an unknown function."""
    return MySQLError(1305, "42000", f"FUNCTION {name[:64]} does not exist")


def unknown_gtid_position_error() -> MySQLError:
    """Build the error of BINLOG_GTID_POS for an offset without a GTID position. Replicas go on only after 1305."""
    return MySQLError(
        1305,
        "42000",
        "BINLOG_GTID_POS: the relay knows no GTID position for this offset. Attach the reader at this file and "
        "position instead. If the relay cannot serve that, its error 1236 names the cause and the way on",
    )


def wrong_parameter_count_error(name: str) -> MySQLError:
    """Build error 1582 for a function call with the wrong number of arguments."""
    return MySQLError(1582, "42000", f"Incorrect parameter count in the call to native function '{name[:64]}'")


def function_result_too_large_error(of: str, limit: int) -> MySQLError:
    """Build MySQL error 1301 for an SQL function `of` whose result exceeds `limit` bytes. MySQL itself returns NULL in
    this case, and reports 1301 only as a warning.
    """
    return MySQLError(1301, "HY000", f"Result of {of[:64]}() was larger than max_allowed_packet ({limit}) - truncated")


def time_precision_error(digits: str) -> MySQLError:
    """Build error 1426 for a time with more than six decimal places."""
    return MySQLError(1426, "42000", f"Too-big precision {digits[:20]} specified for 'now'. Maximum is 6.")


def value_out_of_range_error(kind: str, expression: str) -> MySQLError:
    """Build error 1690 for a result that does not fit its type."""
    return MySQLError(1690, "22003", f"{kind} value is out of range in '{expression[:200]}'")


def unknown_thread_error(thread_id: int) -> MySQLError:
    """Build error 1094 for KILL of an unknown connection."""
    return MySQLError(1094, "HY000", f"Unknown thread id: {thread_id}")


def kill_denied_error(thread_id: int) -> MySQLError:
    """Build error 1095 for KILL of another user's connection."""
    return MySQLError(1095, "HY000", f"You are not owner of thread {thread_id}")


def invalid_account_host_error(reason: str) -> MySQLError:
    """Build error 1210 for an account with a host that no client can connect from."""
    return MySQLError(1210, "HY000", f"Incorrect arguments to host: {reason}")


def duplicate_option_error(option: str) -> MySQLError:
    """Build MySQL error 1225 for a TLS option, such as SUBJECT, that appears twice in the REQUIRE clause of CREATE USER
    or ALTER USER.
    """
    return MySQLError(1225, "HY000", f"Option '{option}' used twice in statement")


def select_denied_error(user: str, host: str, table: str) -> MySQLError:
    """Build error 1142 for a table that the user may not read."""
    return MySQLError(1142, "42000", f"SELECT command denied to user '{user}'@'{host}' for table '{table}'")


def account_host_too_long_error(host: str) -> MySQLError:
    """Build error 1470: the host of an account is longer than MySQL allows."""
    return MySQLError(1470, "HY000", f"String '{host[:70]}' is too long for host name (should be no longer than 255)")


def empty_require_option_error(option: str) -> MySQLError:
    """Build MySQL error 1210 for an empty value in an account's REQUIRE clause, such as REQUIRE SUBJECT ''. An empty
    value would not restrict the client's certificate at all.
    """
    return MySQLError(1210, "HY000", f"Incorrect arguments to REQUIRE {option}: it is empty")


def user_name_too_long_error(name: str) -> MySQLError:
    """Build error 1470 for a user name of more than 32 characters."""
    return MySQLError(1470, "HY000", f"String '{name[:48]}' is too long for user name (should be no longer than 32)")


def user_operation_failed_error(operation: str, users: str) -> MySQLError:
    """Build error 1396 for CREATE USER of an existing user, or ALTER or DROP USER of an unknown one."""
    return MySQLError(1396, "HY000", f"Operation {operation} failed for {users[:300]}")


def grant_to_unknown_user_error() -> MySQLError:
    """Build error 1410 for GRANT to an unknown user."""
    return MySQLError(1410, "42000", "You are not allowed to create a user with GRANT")


def no_such_grant_error(user: str, host: str) -> MySQLError:
    """Build error 1141 for SHOW GRANTS or REVOKE with an unknown user."""
    return MySQLError(1141, "42000", f"There is no such grant defined for user '{user}' on host '{host}'")


def password_policy_error() -> MySQLError:
    """Build MySQL error 1819 (password policy) for a new password that is empty, too long, or contains a NUL byte."""
    return MySQLError(1819, "HY000", "Your password does not satisfy the current policy requirements")


def no_such_channel_error(channel: str) -> MySQLError:
    """Build MySQL error 3074 for a statement that names a replication channel that does not exist."""
    return MySQLError(3074, "HY000", f"Replica channel '{channel[:64]}' does not exist.")


def no_source_configured_error() -> MySQLError:
    """Build error 1200 for START REPLICA before any source was set."""
    return MySQLError(
        1200,
        "HY000",
        "The server is not configured as replica; fix in config file or with CHANGE REPLICATION SOURCE TO",
    )


def io_thread_running_error() -> MySQLError:
    """Build MySQL error 3021 for a CHANGE REPLICATION SOURCE statement that arrives while kingbus is still replicating
    from its source.
    """
    return MySQLError(
        3021,
        "HY000",
        "This operation cannot be performed with a running replica io thread; run STOP REPLICA "
        "IO_THREAD FOR CHANNEL '' first.",
    )


def replication_running_error() -> MySQLError:
    """Build MySQL error 3081 for a RESET REPLICA statement that arrives while kingbus is still replicating from its
    source.
    """
    return MySQLError(
        3081,
        "HY000",
        "This operation cannot be performed with running replication threads; run STOP REPLICA FOR CHANNEL '' first",
    )


def invalid_source_option_error(option: str, reason: str) -> MySQLError:
    """Build error 1210 for an invalid value of an option of CHANGE REPLICATION SOURCE."""
    return MySQLError(1210, "HY000", f"Incorrect arguments to {option}: {reason}")


def unknown_binlog_file_error() -> MySQLError:
    """Build error 1373 for a statement, such as PURGE BINARY LOGS, that names an unknown file."""
    return MySQLError(1373, "HY000", "Target log not found in binlog index")


def incorrect_datetime_error(value: str) -> MySQLError:
    """Build error 1292 for an invalid date and time."""
    return MySQLError(1292, "22007", f"Incorrect datetime value: '{value[:64]}'")


def show_binlog_events_error(reason: str) -> MySQLError:
    """Build error 1220 for SHOW BINLOG EVENTS with an unknown file or position."""
    return MySQLError(1220, "HY000", f"Error when executing command SHOW BINLOG EVENTS: {reason}")


def malformed_gtid_set_error(text: str) -> MySQLError:
    """Build error 1772 for a malformed GTID set in text form."""
    return MySQLError(1772, "HY000", f"Malformed GTID set specification '{text[:200]}'.")


# The following functions build the errors that refuse or end a replica's binlog stream.


def malformed_gtid_encoding_error() -> MySQLError:
    """Build MySQL error 1773 for a COM_BINLOG_DUMP_GTID whose binary GTID set is malformed or has zero length."""
    return MySQLError(1773, "HY000", "Malformed GTID set encoding.")


def fatal_dump_error(text: str, stop: DumpStopReason | None = None) -> MySQLError:
    """Build MySQL error 1236 (fatal error reading the binlog) with `text`. A replica stops replicating after this
    error, instead of reconnecting.
    """
    return MySQLError(1236, "HY000", text, stop=stop)


def gap_reached_error(place: str) -> MySQLError:
    """Build MySQL error 1236 for a replica at an accepted gap without a GTID set. The log goes on at `place`."""
    return fatal_dump_error(
        "The relay never received the transactions that come next, or the source has lost some that it sent (an "
        f"accepted gap). The log goes on at {place}. Take a new snapshot or backup, or go on there without the gap",
        DumpStopReason.GAP_REACHED,
    )


def file_before_gap_purged_error(place: str) -> MySQLError:
    """Build MySQL error 1236 for a replica whose binlog file is purged, if the oldest file follows an accepted gap."""
    return fatal_dump_error(
        f"{dump_file_not_found_error().message}. The file is purged, and an accepted gap follows it. The log goes on "
        f"at {place}. Take a new snapshot or backup, or go on there without all that lies between"
    )


def gtid_used_twice_error(gtid: str, place: str) -> MySQLError:
    """Build MySQL error 1236 for a MariaDB replica whose GTID may lie on either side of an accepted gap."""
    return fatal_dump_error(
        "The source has lost transactions and uses their GTIDs again (an accepted gap), so the relay cannot tell on "
        f"which side of the gap {gtid} lies. "
        f"Attach by file and position. After the gap, the log goes on at {place}",
        DumpStopReason.GAP_REACHED,
    )


def lost_transactions_reached_error(missing: str, place: str, *, by_position: bool) -> MySQLError:
    """Build MySQL error 1236 for a replica whose next transactions, `missing`, never reached kingbus, because an
    operator accepted their loss with `kingbus source accept-gap`.
    """
    then = f"attach it at {place}" if by_position else "start it again"
    return fatal_dump_error(
        f"The relay never received the transactions '{missing}', which come next (an accepted gap). Provision a new "
        f"replica from backup, or give this one the transactions from elsewhere and {then}",
        DumpStopReason.GAP_REACHED,
    )


def reconnect_for_checksums_error() -> MySQLError:
    """Build error 2013, a lost connection, for a reader that was told that the log has no checksums, at the first file
    that has them. Libraries reconnect by themselves after this error, and then ask again.
    """
    return MySQLError(2013, "HY000", "The source has switched binlog_checksum on since this dump began; connect again")


def reconnect_after_copy_error() -> MySQLError:
    """Build error 1105 for a relay of this relay, which learns of a left-out copy only when it connects."""
    return internal_error("A copy was left out since this dump began; connect again")


def reconnect_after_accepted_loss_error() -> MySQLError:
    """Build MySQL error 1105, which makes a replica reconnect, when an operator accepts the loss of some transactions
    while the replica is streaming. The replica then sends its current GTID set, which shows whether it already has
    those transactions.
    """
    return internal_error(
        "A gap was accepted since this dump began: the relay has skipped lost transactions; connect again"
    )


def channel_removed_error(reason: str) -> MySQLError:
    """Build MySQL error 1236 for a replica whose replication channel has been removed from kingbus."""
    return fatal_dump_error(f"The relay has nothing more to send, because the replica's channel is gone: {reason}")


ERROR_MESSAGE_CHARS_MAX: Final = 512
"""MySQL's maximum length of an error message (MYSQL_ERRMSG_SIZE). As in MySQL, the error about purged binlogs omits its
GTID sets if they would exceed this length.
"""


def required_gtids_purged_error(replica_set: str, missing: str) -> MySQLError:
    """Build MySQL error 1236 for a replica that needs the purged transactions `missing`.
    `replica_set` is the GTID set that the replica sent.

    Like MySQL, the message puts each server UUID of these sets on its own line.
    """
    replica_set, missing = replica_set.replace(",", ",\n"), missing.replace(",", ",\n")
    text = (
        "Cannot replicate because the source purged required binary logs. Replicate the missing "
        "transactions from elsewhere, or provision a new replica from backup. Consider increasing "
        "the source's binary log expiration period. "
    )
    sets = f"The GTID set sent by the replica is '{replica_set}', and the missing transactions are '{missing}'"
    if len(text) + len(sets) > ERROR_MESSAGE_CHARS_MAX:
        sets = (
            "The GTID sets and the missing purged transactions are too long to print in this message. For more "
            "information, please see the source's error log or the manual for GTID_SUBTRACT"
        )
    return fatal_dump_error(text + sets, DumpStopReason.PURGED)


def replica_has_more_gtids_error(extra: str) -> MySQLError:
    """Build MySQL error 1236 for a replica that has the GTIDs `extra`, which carry the source's UUID but are unknown to
    the source.

    The GTIDs are inserted near the start of MySQL's long message, because clients truncate its end.
    """
    shown = extra if len(extra) <= _QUOTED_GTID_SET_CHARS_MAX else f"{extra[:_QUOTED_GTID_SET_CHARS_MAX]}..."
    return fatal_dump_error(
        # The doubled word in "the the" is deliberate, because MySQL's own message has it.
        f"Replica has more GTIDs than the source has, using the source's SERVER_UUID. The source lacks '{shown}'. This "
        "may indicate that the the last binary log file was truncated or lost, e.g., after a power failure when "
        "sync_binlog != 1. The source may have rolled back transactions that were already replicated to the replica. "
        "Replicate any transactions that source has rolled back from replica to source, and/or commit empty "
        "transactions on source to account for transactions that have been committed on source but are not included in "
        "GTID_EXECUTED.",
        DumpStopReason.REPLICA_AHEAD,
    )


def same_server_id_error(server_id: int, file: str) -> MySQLError:
    """Build MySQL error 1236 for a replica that has the same server_id as the server that wrote the binlog `file`. Such
    a replica would silently skip that server's transactions.
    """
    return fatal_dump_error(
        f"The replica has server_id {server_id}, like the server that wrote '{file}', and would "
        "skip its transactions without an error. Give the replica another server_id"
    )


def same_server_uuid_error(uuid: str) -> MySQLError:
    """Build MySQL error 1236 for a replica that has the source's server_uuid, which means that it is a clone of the
    source or the source itself.
    """
    return fatal_dump_error(
        f"The replica has server_uuid {uuid}, like the source that this relay pulls from. If it is "
        "a copy of the source, delete its auto.cnf and restart it"
    )


def replica_ahead_retry_error() -> MySQLError:
    """Build MySQL error 1105 for a replica that has transactions that kingbus lacks, while kingbus may still receive
    them from the source. This error makes the replica retry.
    """
    return internal_error(
        "The replica has more transactions than this relay, which has not received yet all "
        "transactions of its source; try again later"
    )


def replica_diverged_error(what: str) -> MySQLError:
    """Build error 1236 for a replica that was ahead of the relay, when the relay then received different transactions
    under the replica's GTIDs or position. `what` names those GTIDs or that position.
    """
    shown = what if len(what) <= _QUOTED_GTID_SET_CHARS_MAX else f"{what[:_QUOTED_GTID_SET_CHARS_MAX]}..."
    return fatal_dump_error(
        f"The replica has transactions that the source has lost: while it waited for {shown}, the relay received "
        "different transactions under that name. Rebuild the replica: if started, it would diverge",
        DumpStopReason.REPLICA_AHEAD,
    )


def replica_still_diverged_error(what: str, remedy: str, command: str) -> MySQLError:
    """Build error 1236 for a reader that returns with the GTIDs or position `what`, which the source has used again."""
    shown = what if len(what) <= _QUOTED_GTID_SET_CHARS_MAX else f"{what[:_QUOTED_GTID_SET_CHARS_MAX]}..."
    return fatal_dump_error(
        f"The replica has transactions that the source has lost, and has replaced with others. {remedy}. If that is "
        f"done, or its data is right, run `{command}` and start it again. It was ahead at {shown}",
        DumpStopReason.REPLICA_AHEAD,
    )


def shared_binlog_name_error(name: str, former: str, renamed: str) -> MySQLError:
    """Build error 1236 for a reader whose file name may mean a former source's file or a later one's.

    `former` is the relay's name for the first meaning, and `renamed` for the second, or "" if it lacks that file.
    """
    later = f"use the name '{renamed}'" if renamed else "let the reader catch up there first"
    return fatal_dump_error(
        f"The source has changed, and '{name}' may be a file of either server. If the offset comes from the new "
        f"source, {later}. If it comes from the former source or from the relay, use the name '{former}'. "
        "The position stays the same",
        DumpStopReason.SHARED_NAME,
    )


def announced_name_error(name: str, former: str, renamed: str) -> MySQLError:
    """Build error 1236 for the start of a file whose name a former source has announced for one that it never sent.

    `former` is the file that came instead, or "" if that is purged, and `renamed` the later source's file.
    """
    before = f"use the name '{former}'" if former else "it needs purged files: take a new snapshot"
    return fatal_dump_error(
        f"The source has changed, and '{name}' may be a file of either server. If the reader has got to that file of "
        f"the new source, use the name '{renamed}'. If it stopped at the end of the former source's log, {before}. "
        "The position stays the same",
        DumpStopReason.SHARED_NAME,
    )


def unchecked_offset_error(refusal: MySQLError) -> MySQLError:
    """Build error 1105, after which a reader retries, for an offset that gets `refusal` if the source has it too."""
    return internal_error(f"The relay could not ask its source about this offset; try again later. {refusal.message}")


def renamed_binlog_error(error: MySQLError, name: str, renamed: str) -> MySQLError:
    """Extend `error`, which refuses an offset in the file `name`, by the relay's name for a later source's file."""
    text = f"{error.message}. If the offset comes from the new source, use the name '{renamed}' in place of '{name}'"
    return MySQLError(error.code, error.sqlstate, text, stop=error.stop)


def skipped_start_error(name: str, position: int, end: int, end_name: str, own_name: str) -> MySQLError:
    """Build error 1236 for a reader that stands before the place from which the relay has all of that server's log.

    That place is position `end` of the file `end_name`, or else of the reader's file, with which the relay began.
    `own_name` is a name for the reader's file that means the relay's copy.
    """
    stop = None if end_name else DumpStopReason.BEFORE_START
    end_name = end_name or name
    of_file = "" if end_name == name else f" of {end_name}"
    return fatal_dump_error(
        f"The reader stands at position {position} of {name}, but the relay has that server's transactions only from "
        f"position {end}{of_file} on. Let the reader catch up at that server first, or take a new snapshot. If the "
        f"offset comes from the relay, use the name '{own_name}'. To go without the transactions between, go on at "
        f"{end_name}, position {end}",
        stop,
    )


def gtids_before_mode_change_error(missing: str) -> MySQLError:
    """Build error 1236 for a GTID set that lacks `missing`, which the relay received before it changed to GTIDs."""
    return fatal_dump_error(
        "The replica may lack transactions without GTIDs, from before this relay changed "
        f"to GTIDs. Replicate by file and position until it has '{missing}'"
    )


def part_of_copy_error(missing: str) -> MySQLError:
    """Build error 1236 for a GTID set that has a part of a left-out copy, but lacks `missing` of it."""
    return fatal_dump_error(
        "The replica has only a part of the copy with which the source was filled, and this relay has left that copy "
        f"out. Make the replica anew from a later backup of the source. It lacks '{missing}'"
    )


def ambiguous_binlog_name_error(name: str, rising_name: str) -> MySQLError:
    """Build error 1236 for a CDC connector whose binlog file name is ambiguous after a failover.

    The name may mean a file of the first source that never reached the relay, or the new source's file that is now
    served as `rising_name`.
    """
    return fatal_dump_error(
        f"The binlog file '{name}' of the former source never reached the relay, so the connector needs a new "
        "snapshot. If the connector means the new source's file of that name, which it read before its user got "
        f"--queries-as or --tables, the relay now calls that file '{rising_name}'"
    )


def duplicate_replica_id_error(first_file: str, first_position: int, last_file: str, last_position: int) -> MySQLError:
    """Build MySQL error 1236 to end a replica's old binlog stream, after a replica with the same server UUID or id has
    connected again.
    """
    return fatal_dump_error(
        "A replica with the same server_uuid/server_id as this replica has connected to the source; the first event "
        f"'{first_file}' at {first_position}, the last event read from './{last_file}' at {last_position}, the last "
        f"byte read from './{last_file}' at {last_position}."
    )


def mariadb_duplicate_replica_id_error(
    first_file: str, first_position: int, last_file: str, last_position: int
) -> MySQLError:
    """Build MariaDB error 4052 to end a replica's old binlog stream, after a replica with the same server id has
    connected again.
    """
    return MySQLError(
        4052,
        "HY000",
        "A slave with the same server_uuid/server_id is already connected; the first event "
        f"'{first_file}' at {first_position}, the last event read from '{last_file}' at "
        f"{last_position}, the last byte read from '{last_file}' at {last_position}.",
    )


def mariadb_gtid_purged_error() -> MySQLError:
    """Build MariaDB's error 1236 for a replica that lacks transactions that were purged."""
    return fatal_dump_error(
        "Could not find GTID state requested by slave in any binlog files. Probably the slave "
        "state is too old and required binlog files have been purged.",
        DumpStopReason.PURGED,
    )


def mariadb_gtid_not_in_log_error(gtid: str) -> MySQLError:
    """Build MariaDB's error 1236 for a replica that asks to start from `gtid`, which is newer than any transaction in
    the stored binlogs.
    """
    return fatal_dump_error(
        f"Error: connecting slave requested to start from GTID {gtid}, which is not in the master's binlog",
        DumpStopReason.REPLICA_AHEAD,
    )


def mariadb_gtid_missing_error(gtid: str) -> MySQLError:
    """Build MariaDB's error 1236 for a replica with `gtid_strict_mode` whose start `gtid` is missing from the binlog,
    although lower and higher sequence numbers exist.
    """
    return fatal_dump_error(
        f"The binlog on the master is missing the GTID {gtid} requested by the slave (even though "
        "both a prior and a subsequent sequence number does exist), and GTID strict mode is enabled"
    )


def mariadb_diverged_error(gtid: str) -> MySQLError:
    """Build MariaDB's error 1236 for a replica that has diverged: its start `gtid` is not in the binlog, although the
    binlog has higher sequence numbers.
    """
    return fatal_dump_error(
        f"Error: connecting slave requested to start from GTID {gtid}, which is not in the master's binlog. Since the "
        "master's binlog contains GTIDs with higher sequence numbers, it probably means that the slave has diverged "
        "due to executing extra erroneous transactions",
        DumpStopReason.REPLICA_AHEAD,
    )


def next_binlog_purged_error(first_file: str, first_position: int, last_file: str, last_position: int) -> MySQLError:
    """Build MySQL error 1236 for a replica whose next binlog file was purged while it was streaming. The message names
    the stream's first and last file and position.
    """
    return fatal_dump_error(
        f"could not find next log; the first event '{first_file}' at {first_position}, the last event read from "
        f"'./{last_file}' at {last_position}, the last byte read from './{last_file}' at {last_position}.",
        DumpStopReason.PURGED_MEANWHILE,
    )


def dump_file_not_found_error() -> MySQLError:
    """Build MySQL error 1236 for a replica that requests a binlog file that does not exist."""
    return fatal_dump_error("Could not find first log file name in binary log index file")


def before_start_error(error: MySQLError) -> MySQLError:
    """Turn `error` into one for a reader that needs what precedes the relay's start. Its first sentence stays."""
    return fatal_dump_error(
        f"{error.message.partition('. ')[0]}. The reader stands before the place at which this relay began. Let it "
        "catch up at the primary, and then come back. Only if the primary has purged that part too, take a new "
        "snapshot or backup",
        DumpStopReason.BEFORE_START,
    )


def unannounced_file_error(name: str, following: str) -> MySQLError:
    """Build error 1236 for the start of a former source's file, if the relay lacks the end of the file before it."""
    return fatal_dump_error(
        f"The relay changed its source before it had read up to {name}, so it is unknown which of the later "
        f"transactions this reader has. Take a new snapshot, or go on at {following}, position 4 and get some changes "
        "twice"
    )


def position_before_first_event_error() -> MySQLError:
    """Build MySQL error 1236 for a replica that requests a binlog position below 4, which is before the file's first
    event.
    """
    return fatal_dump_error("Client requested source to start replication from position < 4")


def position_past_end_of_file_error() -> MySQLError:
    """Build MySQL error 1236 for a replica that requests a position beyond the end of the binlog file."""
    return fatal_dump_error("Client requested source to start replication from position > file size")


def unread_offset_error(error: MySQLError, place: str) -> MySQLError:
    """Extend `error`, which refuses an offset beyond what the relay read of a former source, by the way on.

    `place` is where the log goes on after the relay's last event from that source.
    """
    return fatal_dump_error(
        f"{error.message}. If the offset is the former source's, as after a snapshot: the relay changed its source "
        f"before it had read that far. Take a new snapshot, or go on at {place} and get some changes twice"
    )


def position_inside_event_error(file: str, start: int, position: int) -> MySQLError:
    """Build MySQL error 1236 for a replica that requests a binlog position in the middle of an event."""
    return fatal_dump_error(
        f"binlog truncated in the middle of event; consider out of disk space on source; the first event '{file}' at "
        f"{start}, the last event read from './{file}' at {position}, the last byte read from './{file}' at {position}."
    )


def checksum_unsupported_error(file: str, start: int, position: int) -> MySQLError:
    """Build MySQL error 1236 for a replica that has not declared support for event checksums, although the binlog
    events have checksums.
    """
    return fatal_dump_error(
        "Replica can not handle replication events with the checksum that source is configured to "
        f"log; the first event '{file}' at {start}, the last event read from './{file}' at "
        f"{position}, the last byte read from './{file}' at {position}."
    )


def gtid_mode_not_on_error(mode: str) -> MySQLError:
    """Build MySQL error 1236 for a replica that uses GTID auto-positioning although the source's GTID_MODE
    is not ON.
    """
    return fatal_dump_error(
        "The replication sender thread cannot start in AUTO_POSITION mode: this server has "
        f"GTID_MODE = {mode} instead of ON."
    )
