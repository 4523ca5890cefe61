"""Stores the user variables of a connection, and interprets the variables that replicas set before
a dump.

Replicas announce their checksum support, heartbeat period, UUID and MariaDB capability in user
variables. Newer replicas set both the old and the new name of each variable; older replicas set
only the old name.
"""

from typing import Literal

from kingbus.mysql.commands import GTID_SERVERS_MAX
from kingbus.mysql.errors import TooManyServersError, illegal_user_variable
from kingbus.mysql.memory import Share, text_memory_size, value_memory_size
from kingbus.mysql.resultset import Value

_NEW_NAMES_BY_OLD_NAME = {
    "slave_uuid": "replica_uuid",
    "master_heartbeat_period": "source_heartbeat_period",
    "master_binlog_checksum": "source_binlog_checksum",
    "rpl_semi_sync_slave": "rpl_semi_sync_replica",
}

USER_VARIABLES_MAX = 256
"""The maximum number of user variables per connection. Clients set about five, and connection pools
a few dozen.
"""

NAME_CHARS_MAX = 64
"""MySQL's limit for the name of a user variable. The tokenizer cannot check it, because the @host
of an account is the same kind of token.
"""

VALUE_BYTES_MAX = 1 << 20
"""The maximum size of one variable's value. The longest value that real clients set is a MariaDB
GTID position.
"""

VARIABLES_TOTAL_BYTES_MAX = 4 << 20
"""The limit for the total size of one connection's variables, so that a thousand connections cannot
fill the memory.
"""

_HEARTBEAT_SECONDS_MIN = 0.001
"""The shortest period that a replica accepts in SOURCE_HEARTBEAT_PERIOD."""

_HEARTBEAT_SECONDS_MAX = 4294967.0
"""The longest period that a replica accepts in SOURCE_HEARTBEAT_PERIOD."""


class TooManyVariablesError(ValueError):
    """A connection has set too many user variables, or values that are too long."""


class UserVariables:
    """User variables by name, ignoring case. As in MySQL, an unset variable is NULL."""

    __slots__ = ("_name_bytes", "_share", "_values")

    def __init__(self) -> None:
        self._values: dict[str, Value] = {}
        self._name_bytes = 0
        self._share = Share()

    def get(self, name: str) -> Value:
        """Return a variable's value, or None if the variable was never set."""
        # Return early for a name that is too long to exist, because lower-casing a huge name for
        # every row would bypass the statement's work limit.
        if len(name) > NAME_CHARS_MAX:
            return None
        return self._values.get(_normalize_variable_name(name))

    def set(self, name: str, value: Value) -> None:
        """Set one variable. Raises error 3061, TooManyVariablesError and MemoryExceededError."""
        if len(name) > NAME_CHARS_MAX:
            raise illegal_user_variable(name)
        key = _normalize_variable_name(name)
        if value_memory_size(value) > VALUE_BYTES_MAX:
            raise TooManyVariablesError(f"the value of @{name} is too long")
        if key not in self._values and len(self._values) >= USER_VARIABLES_MAX:
            raise TooManyVariablesError(
                f"a connection may not set more than {USER_VARIABLES_MAX} user variables"
            )
        size = (
            self._share.held
            - self._name_bytes
            - value_memory_size(self._values.get(key))
            + value_memory_size(value)
        )
        if size > VARIABLES_TOTAL_BYTES_MAX:
            raise TooManyVariablesError(
                f"a connection may not hold more than {VARIABLES_TOTAL_BYTES_MAX} bytes in user "
                "variables"
            )
        name_bytes = self._name_bytes + (0 if key in self._values else text_memory_size(key))
        self._share.set_reserved_bytes(size + name_bytes)
        self._name_bytes = name_bytes
        self._values[key] = value

    def clear(self) -> None:
        """Forget all variables."""
        self._values.clear()
        self._name_bytes = 0
        self._share.set_reserved_bytes(0)

    @property
    def checksum(self) -> Literal["CRC32", "NONE"] | None:
        """The checksum algorithm that the client announced: "CRC32", "NONE", or None if the client
        does not support checksums.

        To a source, any value other than NULL means that the client supports checksums. With
        "CRC32" even the first ROTATE event has a checksum; with other values, only events after the
        first FORMAT_DESCRIPTION do.
        """
        value = self.get("source_binlog_checksum")
        if value is None:
            return None
        return "CRC32" if str(value).upper() == "CRC32" else "NONE"

    @property
    def heartbeat_period_s(self) -> float | None:
        """Seconds of silence after which the client wants a heartbeat; None for never."""
        value = self.get("source_heartbeat_period")
        try:
            seconds = float(value or 0) / 1e9
        except ValueError:
            return None
        if not 0 < seconds < float("inf"):
            return None
        return min(max(seconds, _HEARTBEAT_SECONDS_MIN), _HEARTBEAT_SECONDS_MAX)

    @property
    def replica_uuid(self) -> str:
        """The replica's server UUID in lower case, "" if it did not send it."""
        return str(self.get("replica_uuid") or "").strip().lower()

    @property
    def wants_semi_sync(self) -> bool:
        """Whether the client asks for semi-sync."""
        return str(self.get("rpl_semi_sync_replica") or "0").strip() not in {"0", ""}

    @property
    def uses_mariadb_dump_flags(self) -> bool:
        """Whether the client uses MariaDB's meaning of the dump flags.

        pymysqlreplication sets the capability for every server, except with a MySQL GTID dump, and
        never sets the flag with two meanings (0x0002).
        """
        return self.get("mariadb_slave_capability") is not None

    @property
    def mariadb_capability(self) -> int:
        """The client's level of support for MariaDB's event types, from 0 to 4; see
        `mariadb_compat`.
        """
        try:
            return max(0, int(str(self.get("mariadb_slave_capability") or 0)))
        except ValueError:
            return 0

    @property
    def mariadb_position(self) -> str | None:
        """The GTID position of a MariaDB replica; None if it does not use GTIDs.

        Raises error 1236 for a position in too many domains.
        """
        return self._read_gtid_position_variable("slave_connect_state")

    @property
    def mariadb_until(self) -> str | None:
        """The GTID position at which a MariaDB replica wants to stop; None for no end.

        Raises error 1236 for a position in too many domains.
        """
        return self._read_gtid_position_variable("slave_until_gtid")

    def _read_gtid_position_variable(self, name: str) -> str | None:
        value = self.get(name)
        if str(value).count(",") >= GTID_SERVERS_MAX:
            raise TooManyServersError(GTID_SERVERS_MAX)
        return None if value is None else str(value)


def _normalize_variable_name(name: str) -> str:
    lowered = name.lower()
    return _NEW_NAMES_BY_OLD_NAME.get(lowered, lowered)
