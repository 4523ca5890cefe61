"""Prepares kingbus's own sessions at a MySQL or MariaDB server: chooses the address from which to log in, and then sets
the session variables that its queries rely on.

A new session inherits the global variables, and runs `init_connect` unless the user is an administrator. Both are tuned
for applications, and could change or truncate query results. No statement here needs a privilege, reads a table or
waits for a lock.

Sessions that forward a client's statements are left unchanged. The character set is not set here, because PyMySQL sends
SET NAMES after `init_connect`. `sql_log_bin` and `binlog_format` need a privilege, so the commands that write set them.

The address matters at a server on this machine, whose name is a loopback address here. The server takes such a client
for `localhost`, but the site's accounts may admit only its network. So a denied login is repeated once from the
machine's network address, and what has worked comes first from then on.
"""

from typing import Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.net import resolver
from kingbus.mysql.protocol.constants import ServerStatus
from kingbus.mysql.servers.wire.driver import Parts

_ROLLBACK_OPEN_TRANSACTION_SQL: Final = "ROLLBACK AND NO CHAIN NO RELEASE"
"""The statement that rolls back a transaction which `init_connect` has opened, whatever `completion_type` is.

A commit could write to a replica, or wait for a semi-sync acknowledgement from the relay that is just logging in.
"""

_DENIED: Final = frozenset((1045, 1130, 1698))
_admitted: Final[dict[tuple[Address, str], bool]] = {}
"""Whether a user's last login at a server came from the network address."""


class LoginOrigin:
    """The local address of one login. None leaves it to the system."""

    def __init__(self, server: Address, user: str) -> None:
        self._server, self._key = server, (server, user)
        self._has_switched = False
        self.address = self._find_network_address() if _admitted.get(self._key) else None

    def switch_after(self, error_code: object) -> bool:
        """Take the other address if that may help, and return whether to try again."""
        if self._has_switched or error_code not in _DENIED or not (network := self._find_network_address()):
            return False
        self._has_switched, self.address = True, None if self.address else network
        return True

    def note_success(self) -> None:
        if self._has_switched:
            _admitted[self._key] = self.address is not None

    def _find_network_address(self) -> str | None:
        return resolver.own_network_address(self._server.host, self._server.port) or None


def _minimum_timeout_assignment(name: str, seconds: int) -> str:
    return f"{name} = CAST(GREATEST(@@SESSION.{name}, {seconds}) AS UNSIGNED)"


_SESSION_VARIABLE_ASSIGNMENTS: Final = (
    # Always set autocommit, because the server's greeting may say that it is on although it is off.
    "autocommit = 1",
    "completion_type = 0",
    # Clear `sql_mode` with 0, because '' is NULL in MariaDB's mode EMPTY_STRING_IS_NULL.
    "sql_mode = 0",
    "sql_select_limit = 18446744073709551615",
    # Allow big selects, so that the server's `max_join_size` does not apply.
    "sql_big_selects = 1",
    "sql_safe_updates = 0",
    "sql_auto_is_null = 0",
    "sql_quote_show_create = 1",
    "sql_notes = 1",
    "foreign_key_checks = 1",
    "unique_checks = 1",
    "time_zone = '+00:00'",
    "lc_messages = 'en_US'",
    _minimum_timeout_assignment("wait_timeout", 28800),
    _minimum_timeout_assignment("lock_wait_timeout", 60),
    _minimum_timeout_assignment("net_read_timeout", 30),
    _minimum_timeout_assignment("net_write_timeout", 60),
)
_VERSION_SPECIFIC_ASSIGNMENTS: Final = (
    # These versioned comments apply each setting only where it exists. MariaDB skips the comments that name MySQL 5.7
    # or later.
    "/*!50708 , max_execution_time = 0 */",
    "/*!80030 , show_gipk_in_create_table_and_information_schema = 1 */",
    "/*M!100101 , max_statement_time = 0, default_master_connection = SPACE(0) */",
    "/*M!100300 , idle_transaction_timeout = 0, idle_readonly_transaction_timeout = 0 */",
    "/*M!100300 , idle_write_transaction_timeout = 0 */",
)
_SET_SESSION_VARIABLES_SQL: Final = (
    f"SET SESSION {', '.join(_SESSION_VARIABLE_ASSIGNMENTS)} {' '.join(_VERSION_SPECIFIC_ASSIGNMENTS)}"
)
_SET_TRANSACTION_MODE_SQL: Final = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ WRITE"
"""The statement that sets the isolation level and makes the session writable. A server that kingbus has made read-only
may start new sessions as READ ONLY, but kingbus must still administer it.
"""


def apply_standard_session_settings(connection: Parts) -> None:
    """Apply kingbus's own session settings to a connection that has just logged in, so that the server's defaults
    cannot change query results. This call blocks, and raises PyMySQL's errors.
    """
    # Send a statement before checking for an open transaction, because only a statement's answer shows whether
    # `init_connect` has opened one.
    connection.query(_SET_TRANSACTION_MODE_SQL)
    if connection.server_status & ServerStatus.IN_TRANS:
        connection.query(_ROLLBACK_OPEN_TRANSACTION_SQL)
    connection.query(_SET_SESSION_VARIABLES_SQL)
