"""Stores a connection's SQL user variables (@name), and interprets the variables that a replica sets before it requests
the binlog.

Replicas announce their checksum support, heartbeat period, UUID and MariaDB capability this way. Newer replicas set
both the old and the new name of a variable (@slave_uuid and @replica_uuid); older replicas set only the old name.
"""

from typing import Literal

from kingbus.mysql.protocol.commands import DUMP_GTID_SET_UUIDS_MAX
from kingbus.mysql.protocol.errors import TooManyGtidUuidsError, user_variable_name_too_long_error
from kingbus.mysql.protocol.memory import Share, text_memory_size, variable_value_memory_bytes
from kingbus.mysql.protocol.resultset import CellValue

_VARIABLE_NAMES_BY_LEGACY_NAME = {
    "slave_uuid": "replica_uuid",
    "master_heartbeat_period": "source_heartbeat_period",
    "master_binlog_checksum": "source_binlog_checksum",
    "rpl_semi_sync_slave": "rpl_semi_sync_replica",
}

USER_VARIABLES_MAX = 256
"""The maximum number of user variables per connection. Clients set about five, and connection pools a few dozen."""

VARIABLE_NAME_CHARS_MAX = 64
"""MySQL's maximum length for the name of a user variable (@name). The tokenizer cannot enforce this limit, because it
cannot tell a variable from the @host part of an account name.
"""

VARIABLE_VALUE_BYTES_MAX = 1 << 20
"""The maximum size in bytes of one SQL user variable's value. The longest value that real clients set is a MariaDB GTID
position.
"""

VARIABLES_TOTAL_BYTES_MAX = 4 << 20
"""The maximum total size in bytes of one connection's SQL user variables, so that even a thousand connections cannot
exhaust the memory.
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
        self._values: dict[str, CellValue] = {}
        self._name_bytes = 0
        self._share = Share()

    def get(self, name: str) -> CellValue:
        """Return a variable's value, or None if the variable was never set."""
        # A name this long cannot have been set, so return before lower-casing it. A query could otherwise burn CPU time
        # by reading a huge variable name once per row.
        if len(name) > VARIABLE_NAME_CHARS_MAX:
            return None
        return self._values.get(_normalize_variable_name(name))

    def set(self, name: str, value: CellValue) -> None:
        """Set the SQL user variable @`name`. Raises MySQL error 3061 if the name is too long, TooManyVariablesError if
        the connection's variables become too many or too large, and ClientMemoryExceededError if the shared memory
        budget is used up.
        """
        if len(name) > VARIABLE_NAME_CHARS_MAX:
            raise user_variable_name_too_long_error(name)
        key = _normalize_variable_name(name)
        if variable_value_memory_bytes(value) > VARIABLE_VALUE_BYTES_MAX:
            raise TooManyVariablesError(f"the value of @{name} is too long")
        if key not in self._values and len(self._values) >= USER_VARIABLES_MAX:
            raise TooManyVariablesError(f"a connection may not set more than {USER_VARIABLES_MAX} user variables")
        size = (
            self._share.held
            - self._name_bytes
            - variable_value_memory_bytes(self._values.get(key))
            + variable_value_memory_bytes(value)
        )
        if size > VARIABLES_TOTAL_BYTES_MAX:
            raise TooManyVariablesError(
                f"a connection may not hold more than {VARIABLES_TOTAL_BYTES_MAX} bytes in user variables"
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
        """The checksum algorithm that the client announced: "CRC32", "NONE", or None if the client does not support
        checksums.

        To a source, any value other than NULL means that the client supports checksums. With "CRC32" even the first
        ROTATE event has a checksum; with other values, only events after the first FORMAT_DESCRIPTION do.
        """
        value = self.get("source_binlog_checksum")
        if value is None:
            return None
        return "CRC32" if str(value).upper() == "CRC32" else "NONE"

    @property
    def heartbeat_period_s(self) -> float | None:
        """The heartbeat period that the replica requested with @source_heartbeat_period, in seconds, or None if the
        replica wants no heartbeat events.
        """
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
        """Whether the flags of the client's COM_BINLOG_DUMP have MariaDB's meaning, which is assumed if the client has
        set @mariadb_slave_capability.

        The library pymysqlreplication also sets that variable for MySQL servers (unless it uses MySQL GTIDs). That is
        harmless, because the library never sends 0x0002, the flag whose meaning differs.
        """
        return self.get("mariadb_slave_capability") is not None

    @property
    def mariadb_capability(self) -> int:
        """The value of @mariadb_slave_capability, from 0 to 4, with which a replica says which MariaDB-specific binlog
        event types it understands; see `mariadb_compat`.
        """
        try:
            return max(0, int(str(self.get("mariadb_slave_capability") or 0)))
        except ValueError:
            return 0

    @property
    def mariadb_position(self) -> str | None:
        """The GTID position from which a MariaDB replica wants to replicate (@slave_connect_state), or None if the
        replica does not use GTIDs.

        Raises MySQL error 1236 if the position lists too many replication domains.
        """
        return self._read_gtid_position_variable("slave_connect_state")

    @property
    def mariadb_until(self) -> str | None:
        """The GTID position at which a MariaDB replica wants to stop (@slave_until_gtid, from START SLAVE UNTIL), or
        None if there is none.

        Raises MySQL error 1236 if the position lists too many replication domains.
        """
        return self._read_gtid_position_variable("slave_until_gtid")

    def _read_gtid_position_variable(self, name: str) -> str | None:
        value = self.get(name)
        if str(value).count(",") >= DUMP_GTID_SET_UUIDS_MAX:
            raise TooManyGtidUuidsError(DUMP_GTID_SET_UUIDS_MAX)
        return None if value is None else str(value)


def _normalize_variable_name(name: str) -> str:
    lowered = name.lower()
    return _VARIABLE_NAMES_BY_LEGACY_NAME.get(lowered, lowered)
