"""The old source or the candidate: what a promotion asks it.

Decides nothing. The states of MySQL and MariaDB have the same form.
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.inputs.addresses import Address
from kingbus.procedures.promotion import statements
from kingbus.procedures.promotion.observations import (
    Link,
    PromotionError,
    SemiSync,
    ServerState,
    mariadb_name,
)
from kingbus.servers.client import BY_WORKER, Client, Row, renamed
from kingbus.servers.dialect import Dialect, quoted
from kingbus.servers.errors import ServerRefusedError

_MEMBERS: Final = "performance_schema.replication_group_members"
_WORDS: Final = ("source", "master")
_LOGS_APPLIED: Final = ("log_replica_updates", "log_slave_updates")
_VARIABLES: Final = (
    *_LOGS_APPLIED,
    *statements.GUARDS,
    *(statements.variable(word, name) for word in _WORDS for name in statements.SEMI_SYNC_NAMES),
    *("version", "server_id", "server_uuid", "master_info_repository", "relay_log_info_repository"),
    *("group_replication_group_name", "wsrep_on"),
)
_FILTERS: Final = (
    "Replicate_Do",
    "Replicate_Ignore_DB",
    "Replicate_Ignore_Table",
    "Replicate_Wild",
)


class Server(Client):
    """All methods block, and raise ServerLostError and ServerRefusedError; for one thread."""

    _privileges: frozenset[str] | None = None

    def twin(self) -> "Server":
        """Another connection to it, whose login may take as long as a query."""
        return Server(
            self.address,
            user=self._user,
            password=self._password,
            login_seconds=self._seconds,
            seconds=self._seconds,
        )

    def attempt(self, statement: str) -> list[Row]:
        """The rows; none if the server refuses the statement."""
        try:
            return self.ask(statement)
        except ServerRefusedError:
            return []

    # -- state ------------------------------------------------------------------------------

    def state(self) -> ServerState:
        names = ", ".join(map(quoted, _VARIABLES))
        values = _by_name(self.ask(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN ({names})"))
        version, server_id = values["version"], int(values["server_id"])
        dialect = Dialect.of_server(version)
        if self._privileges is None:
            self._privileges = self.privileges()
        if not dialect.is_mariadb:
            values.pop("tx_read_only", None)  # only MariaDB is fenced with it
        # Without the privilege there are none, and the check of privileges says so.
        links = tuple(self._with_worker_error(_link(row)) for row in self.attempt(dialect.status))
        return ServerState(
            address=self.address,
            dialect=dialect,
            uuid=mariadb_name(server_id) if dialect.is_mariadb else values["server_uuid"].lower(),
            server_id=server_id,
            executed=self._executed(dialect),
            guards=frozenset(n for n in statements.GUARDS if values.get(n, "OFF") != "OFF"),
            persisted=self._persisted() if dialect.can_persist else frozenset(),
            semi_sync=self._semi_sync(values),
            links=links,
            has_one_channel="FILE"
            in {values.get("master_info_repository"), values.get("relay_log_info_repository")},
            is_in_group=values.get("wsrep_on") == "ON"
            or (bool(values.get("group_replication_group_name")) and self._is_member()),
            unlogged=next((name for name in _LOGS_APPLIED if values.get(name) == "OFF"), ""),
            privileges=self._privileges,
        )

    def semi_sync_status(self, word: str) -> dict[str, str]:
        prefix = f"rpl_semi_sync_{word}_"
        found = _by_name(self.ask(f"SHOW GLOBAL STATUS LIKE '{prefix}%'"))
        return {name.removeprefix(prefix): value for name, value in found.items()}

    def read_only_origin(self, dialect: Dialect) -> str | None:
        """The file or command line that has made it read-only; None if that is unknown."""
        if dialect.is_mariadb:
            rows = self.attempt(
                "SELECT global_value_origin AS origin, global_value_path AS path"
                " FROM information_schema.system_variables WHERE variable_name = 'READ_ONLY'"
            )
        else:
            rows = self.attempt(
                "SELECT variable_source AS origin, variable_path AS path"
                " FROM performance_schema.variables_info"
                " WHERE variable_name IN ('read_only', 'super_read_only')"
            )
        for row in rows:
            if row["origin"] in {"COMMAND_LINE", "COMMAND-LINE"}:
                return "its command line"
            if row["path"] and row["origin"] != "PERSISTED":
                return str(row["path"])
        return None

    def _executed(self, dialect: Dialect) -> GtidSet:
        if not dialect.is_mariadb:
            return GtidSet.parse(self.ask("SELECT @@GLOBAL.gtid_executed AS had")[0]["had"])
        both = "CONCAT(@@GLOBAL.gtid_slave_pos, ',', @@GLOBAL.gtid_binlog_pos)"
        return GtidSet.parse(str(Position.parse(self.ask(f"SELECT {both} AS had")[0]["had"])))

    def _persisted(self) -> frozenset[str]:
        rows = self.attempt(
            "SELECT variable_name AS name FROM performance_schema.persisted_variables"
            " WHERE variable_name IN ('read_only', 'super_read_only')"
            " AND variable_value IN ('ON', '1')"
        )
        return frozenset(str(row["name"]) for row in rows)

    def _is_member(self) -> bool:
        """Raises PromotionError if the user may not see it."""
        try:
            rows = self.ask(f"SELECT member_state AS state FROM {_MEMBERS}")  # noqa: S608
        except ServerRefusedError as error:
            if not error.is_denied:
                raise
            raise PromotionError(
                f"{self.address} is set up for Group Replication, and the user may not see "
                "whether it is a member",
                hint=f"grant SELECT ON {_MEMBERS}; a group is failed over without --promote",
            ) from error
        return any(row["state"] in {"ONLINE", "RECOVERING"} for row in rows)

    def _semi_sync(self, values: Mapping[str, str]) -> SemiSync | None:
        word = next((w for w in _WORDS if statements.variable(w, "enabled") in values), None)
        if word is None:
            return None
        variables = {name: statements.variable(word, name) for name in statements.SEMI_SYNC_NAMES}
        status = self.semi_sync_status(word)
        return SemiSync(
            word=word,
            settings={name: values[each] for name, each in variables.items() if each in values},
            is_active=status.get("status") == "ON",
            clients=int(status.get("clients", 0)),
            waiting=int(status.get("wait_sessions", 0)),
        )

    def _with_worker_error(self, link: Link) -> Link:
        if BY_WORKER not in link.apply_error:
            return link
        failed = self.attempt(
            "SELECT last_error_message AS text"
            " FROM performance_schema.replication_applier_status_by_worker"
            " WHERE last_error_number <> 0 ORDER BY last_error_timestamp DESC LIMIT 1"
        )
        return replace(link, apply_error=str(failed[0]["text"])) if failed else link


def _by_name(rows: Iterable[Row]) -> dict[str, str]:
    return {str(row["Variable_name"]).lower(): str(row["Value"]) for row in rows}


def _link(row: Row) -> Link:
    """One row of SHOW REPLICA STATUS, with the column names of any version."""
    named = {name: "" if value is None else value for name, value in renamed(row).items()}
    received = named.get("Retrieved_Gtid_Set", named.get("Gtid_IO_Pos"))
    read_until = (str(named["Source_Log_File"]), int(named["Read_Source_Log_Pos"] or 0))
    applied = (str(named["Relay_Source_Log_File"]), int(named["Exec_Source_Log_Pos"] or 0))
    is_idle = "has read all relay log" in str(named.get("Replica_SQL_Running_State", ""))
    return Link(
        name=str(named.get("Channel_Name") or named.get("Connection_name") or ""),
        address=str(Address(host=str(named["Source_Host"]), port=int(named["Source_Port"]))),
        user=str(named["Source_User"]),
        source_uuid=str(named.get("Source_UUID", "")).lower(),
        source_id=int(named["Source_Server_Id"] or 0),
        receives=str(named["Replica_IO_Running"]),
        applies=named["Replica_SQL_Running"] == "Yes",
        received=None if named.get("Using_Gtid") == "No" else GtidSet.parse(str(received)),
        has_backlog=read_until != applied and not is_idle,
        read_until=read_until,
        applied_until=(str(named["Relay_Log_File"]), int(named["Relay_Log_Pos"] or 0)),
        receive_error=_error(named, "IO"),
        apply_error=_error(named, "SQL"),
        delay=int(named.get("SQL_Delay") or 0),
        seconds_behind=int(named.get("Seconds_Behind_Source") or 0),
        has_filters=any(value for name, value in named.items() if name.startswith(_FILTERS)),
    )


def _error(named: Row, thread: str) -> str:
    number = int(named.get(f"Last_{thread}_Errno") or 0)
    return f"{named[f'Last_{thread}_Error']} (error {number})" if number else ""
