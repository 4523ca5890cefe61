"""A connection to a MySQL or MariaDB server that uses the operator's administrative account, for commands such as a
promotion.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus.base.security.secrets import Secret
from kingbus.base.texts import quote_shell_word
from kingbus.mysql.servers.client import BlockingDatabaseClient
from kingbus.mysql.servers.dialect import ReplicationSqlDialect, quoted
from kingbus.mysql.servers.errors import ServerRefusedError
from kingbus.mysql.servers.login_policy import PERMISSIVE_LOGIN_POLICY, LoginPolicy
from kingbus.mysql.servers.privileges import Grants

_ER_NOT_SUPPORTED_YET: Final = 1235
_MARIADB_READ_ONLY_ORIGIN_QUERY: Final = (
    "SELECT global_value_origin AS origin, global_value_path AS path"
    " FROM information_schema.system_variables WHERE variable_name = 'READ_ONLY'"
)
_MYSQL_READ_ONLY_ORIGIN_QUERY: Final = (
    "SELECT variable_source AS origin, variable_path AS path FROM performance_schema.variables_info"
    " WHERE variable_name IN ('read_only', 'super_read_only')"
)
LOCK_SESSION_WAIT_TIMEOUT_SECONDS: Final = 15
"""The `wait_timeout` of a session that holds a GET_LOCK lock, so that the server releases the lock this soon if the
client's host vanishes.
"""


@dataclass(frozen=True, slots=True)
class OperatorAccount:
    """The MySQL user and password with which an operator's commands log in at the database servers.
    The same account is used at every server.
    """

    user: str
    password: Secret
    login_policy: LoginPolicy = PERMISSIVE_LOGIN_POLICY

    def command(self, name: str, *words: str) -> str:
        """Format the shell command `kingbus source <name> <words> --as USER`, with this account's user name and TLS
        options, for use in advice to the operator.
        """
        named = "".join(f" {quote_shell_word(word)}" for word in words)
        return f"kingbus source {name}{named} {self.login_options}"

    @property
    def login_options(self) -> str:
        """The options with which a suggested command logs in like this one."""
        return " ".join(map(quote_shell_word, ["--as", self.user, *self.login_policy.tls_command_line_options()]))

    def create_server_connection(
        self, address: str, *, login_seconds: float = 0.0, seconds: float = 10.0
    ) -> AdminServerConnection:
        """Create a connection to this address, which logs in on first use."""
        return AdminServerConnection(
            address,
            user=self.user,
            password=self.password,
            login_seconds=login_seconds or seconds,
            seconds=seconds,
            policy=self.login_policy,
        )


class AdminServerConnection(BlockingDatabaseClient):
    """A blocking connection to a MySQL or MariaDB server, logged in with the operator's administrative account. It is
    not thread-safe.

    All methods raise ServerConnectionLostError and ServerRefusedError.
    """

    no_password_hint = "give the password by KINGBUS_TARGET_PASSWORD or --target-password-file"
    cached_grants: Grants | None = None
    cached_binlog_filters: Mapping[str, str] | None = None
    _started = 0

    def create_second_connection(self) -> AdminServerConnection:
        """Create another connection to the same server, whose login may take as long as a query."""
        return AdminServerConnection(
            self.address,
            user=self._user,
            password=self._password,
            login_seconds=self._seconds,
            seconds=self._seconds,
            policy=self._policy,
        )

    def execute_ignoring_errors(self, statement: str) -> None:
        """Run a statement and ignore the server's error, unless the error is a missing privilege."""
        try:
            self.ask(statement)
        except ServerRefusedError as error:
            if error.is_access_denied:
                raise

    def acquire_named_lock(self, lock: str, *, seconds: int = 0) -> bool:
        """Take the MySQL named lock `lock` with GET_LOCK, waiting up to `seconds`, and return whether this session
        holds the lock.

        If the kingbus process is killed, the connection closes and the server releases the lock at once.
        """
        name = quoted(lock)
        try:
            if self.rows(f"SELECT IS_USED_LOCK({name}) = CONNECTION_ID()")[0][0]:
                return True
            self.ask(f"SET SESSION wait_timeout = {LOCK_SESSION_WAIT_TIMEOUT_SECONDS}")
            # Make the session writable before taking the lock, because the server's default may be READ ONLY.
            self.ask("SET SESSION TRANSACTION READ WRITE")
            return bool(self.rows(f"SELECT GET_LOCK({name}, {seconds})")[0][0])
        except ServerRefusedError as error:
            if error.code != _ER_NOT_SUPPORTED_YET:
                raise
            # Galera does not support GET_LOCK, so report the lock as acquired. That is safe, because the calling
            # command later refuses to work on a Galera node anyway.
            return True

    def close(self) -> None:
        super().close()
        # Forget the cached grants and binlog filters, because the server may restart before the next login.
        self.cached_grants = self.cached_binlog_filters = None
        self._started = 0

    def derive_start_time(self, uptime: int | None) -> int:
        """Return the server's start time, which is read anew unless it fits the fresh `uptime`.

        A session can outlive its server if it leads through a proxy.
        """
        now = int(self.rows("SELECT UNIX_TIMESTAMP()")[0][0] or 0) if self._started else 0
        if uptime is None or not now or now - uptime != self._started:
            self._started = self.query_start_time()
        return self._started

    def find_read_only_origin(self, dialect: ReplicationSqlDialect) -> str | None:
        """Find the file or command line that has made the server read-only, or return None if that is unknown."""
        try:
            rows = self.ask(_MARIADB_READ_ONLY_ORIGIN_QUERY if dialect.is_mariadb else _MYSQL_READ_ONLY_ORIGIN_QUERY)
        except ServerRefusedError as error:
            if not (error.is_unsupported_feature or error.is_access_denied):
                raise
            return None
        for row in rows:
            if row["origin"] in {"COMMAND_LINE", "COMMAND-LINE"}:
                return "its command line"
            if row["path"] and row["origin"] != "PERSISTED":
                return str(row["path"])
        return None
