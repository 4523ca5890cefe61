"""The old source or the candidate: what a promotion asks it.

Decides nothing. The states of MySQL and MariaDB have the same form.
"""

from collections.abc import Iterable
from typing import Final

from kingbus.binlog.gtid import GtidSet
from kingbus.binlog.mariadb_gtid import Position
from kingbus.procedures.promotion import rights, statements
from kingbus.procedures.promotion.observations import PromotionError, ServerState
from kingbus.servers.client import Client, Row
from kingbus.servers.dialect import Dialect, quoted
from kingbus.servers.errors import ServerRefusedError
from kingbus.servers.privileges import SEE_REPLICATION, Grants
from kingbus.servers.semi_sync import SEMI_SYNC_PREFIX, SemiSync, semi_sync_of
from kingbus.servers.server_info import mariadb_uuid

_MEMBERS: Final = "performance_schema.replication_group_members"
_MARIADB_ORIGINS: Final = (
    "SELECT global_value_origin AS origin, global_value_path AS path"
    " FROM information_schema.system_variables WHERE variable_name = 'READ_ONLY'"
)
_MYSQL_ORIGINS: Final = (
    "SELECT variable_source AS origin, variable_path AS path FROM performance_schema.variables_info"
    " WHERE variable_name IN ('read_only', 'super_read_only')"
)
_LOGS_APPLIED: Final = ("log_replica_updates", "log_slave_updates")
_VARIABLES: Final = (
    *_LOGS_APPLIED,
    *statements.GUARDS,
    *("version", "server_id", "server_uuid", "master_info_repository", "relay_log_info_repository"),
    *("group_replication_group_name", "wsrep_on"),
)


class Server(Client):
    """All methods block, and raise ServerLostError and ServerRefusedError; for one thread."""

    _grants: Grants | None = None

    def twin(self) -> "Server":
        """Another connection to it, whose login may take as long as a query."""
        return Server(
            self.address,
            user=self._user,
            password=self._password,
            login_seconds=self._seconds,
            seconds=self._seconds,
        )

    def attempt(self, statement: str) -> None:
        """Run a statement that may fail without harm, unless the user lacks a privilege."""
        try:
            self.ask(statement)
        except ServerRefusedError as error:
            if error.is_denied:
                raise

    # -- state ------------------------------------------------------------------------------

    def state(self) -> ServerState:
        names = ", ".join(map(quoted, _VARIABLES))
        values = _by_name(self.ask(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN ({names})"))
        version, server_id = values["version"], int(values["server_id"])
        dialect = Dialect.of_server(version)
        if self._grants is None:
            self._grants = self.grants()
        if not dialect.is_mariadb:
            values.pop("tx_read_only", None)  # only MariaDB is fenced with it
        # Not refused here, so that `steps` can name all that the user lacks at once.
        sees_links = self._grants.meet(SEE_REPLICATION, dialect)
        return ServerState(
            address=self.address,
            dialect=dialect,
            uuid=mariadb_uuid(server_id) if dialect.is_mariadb else values["server_uuid"].lower(),
            server_id=server_id,
            executed=self._executed(dialect),
            guards=frozenset(n for n in statements.GUARDS if values.get(n, "OFF") != "OFF"),
            persisted=self._persisted() if dialect.can_persist else frozenset(),
            semi_sync=self.semi_sync(),
            links=tuple(self.replica_status()) if sees_links else (),
            has_one_channel="FILE"
            in {values.get("master_info_repository"), values.get("relay_log_info_repository")},
            is_in_group=values.get("wsrep_on") == "ON"
            or (bool(values.get("group_replication_group_name")) and self._is_member()),
            unlogged=next((name for name in _LOGS_APPLIED if values.get(name) == "OFF"), ""),
            grants=self._grants,
        )

    def semi_sync(self) -> SemiSync | None:
        """Ask for the source's side of semi-sync; None without the plugin."""
        variables, status = (
            _by_name(self.ask(f"SHOW GLOBAL {kind} LIKE '{SEMI_SYNC_PREFIX}%'"))
            for kind in ("VARIABLES", "STATUS")
        )
        return semi_sync_of(variables, status)

    def read_only_origin(self, dialect: Dialect) -> str | None:
        """Find the file or command line that has made it read-only; None if that is unknown."""
        try:
            rows = self.ask(_MARIADB_ORIGINS if dialect.is_mariadb else _MYSQL_ORIGINS)
        except ServerRefusedError as error:
            if not (error.is_unsupported or error.is_denied):
                raise
            return None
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
        rows = self.ask(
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
            if error.is_denied:
                self.require(rights.SEE_GROUP, error=PromotionError)
            raise
        return any(row["state"] in {"ONLINE", "RECOVERING"} for row in rows)


def _by_name(rows: Iterable[Row]) -> dict[str, str]:
    return {str(row["Variable_name"]).lower(): str(row["Value"]) for row in rows}
