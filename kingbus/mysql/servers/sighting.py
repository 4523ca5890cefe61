"""Reads the signs that a database server may lack rows although its GTID set is complete: replication filters, skipped
errors, a failed applier, and a crash without durable flushing. The server is not changed.

`relay/state/suspects.py` evaluates and records these observations.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import dropwhile
from typing import Any, Final

from kingbus.base.texts import escape_and_truncate
from kingbus.mysql.servers.facts import ServerDurabilityReport, ShutdownKind
from kingbus.mysql.servers.identity import derive_server_identity
from kingbus.mysql.servers.reader import ServerQueries
from kingbus.mysql.servers.replica_status import ReplicaStatus

_REPLICATION_FILTER_VARIABLES: Final = (
    *("replicate_do_db", "replicate_do_table", "replicate_wild_do_table", "replicate_rewrite_db"),
    *("replicate_ignore_db", "replicate_ignore_table", "replicate_wild_ignore_table"),
)
_APPLIER_SKIP_VARIABLES: Final = {
    "replica_skip_errors": "slave_skip_errors",
    "replica_exec_mode": "slave_exec_mode",
    "sql_replica_skip_counter": "sql_slave_skip_counter",
}
"""The variables that make a replica skip errors or transactions, as a mapping from the current name to the old name.
Some server versions have both names.
"""
_SKIPPING_DISABLED_VALUES: Final = frozenset(("", "OFF", "STRICT", "0"))
_DURABLE_FLUSH_VALUES: Final = {"innodb_flush_log_at_trx_commit": {"1", "3"}, "sync_binlog": {"1"}}
"""The values of the flush settings with which each commit is synced. Only MariaDB has the value 3."""
ROW_LOSS_RISK_VARIABLES: Final = (
    *_REPLICATION_FILTER_VARIABLES,
    *_APPLIER_SKIP_VARIABLES,
    *_APPLIER_SKIP_VARIABLES.values(),
    *_DURABLE_FLUSH_VALUES,
    "log_bin",
)
_DIFFERENT_DATA_ERRORS: Final = frozenset(
    (
        *(1032, 1022, 1062, 1169, 1586, 1859),  # a row is missing, or is there already
        *(1216, 1217, 1451, 1452),  # the same for the other end of a foreign key
        *(1146, 1050, 1051, 1109, 1932),  # for a table
        *(1049, 1007, 1008),  # for a database
        *(1054, 1060, 1136, 1535, 1677, 13146),  # a table has other columns
    )
)
"""The applier's errors that prove different data, unlike a lock timeout or a full disk."""

_EXAMINED_BINLOG_FILES_MAX: Final = 200
"""The maximum number of a server's newest binlog files that are examined to find out whether the server crashed or was
shut down cleanly.
"""
_EVENT_HEADER_BYTES: Final = 19
_ROTATE_EVENT_BASE_BYTES: Final = _EVENT_HEADER_BYTES + 8
"""The size of a ROTATE event without the next file's name and without a checksum."""
_CHECKSUM_BYTES: Final = 4
_ENCRYPTION_HEADER_BYTES: Final = 512
"""The size of an encrypted binlog file's header, which MySQL counts in the file's size but not in positions."""
_SETTINGS_SUMMARY_CHARS_MAX: Final = 200


def list_replication_filters(variables: Mapping[str, str]) -> tuple[str, ...]:
    """List MariaDB's replication filters. MySQL shows its filters only in the replica status."""
    return tuple(f"{name}={variables[name]}" for name in _REPLICATION_FILTER_VARIABLES if variables.get(name))


def list_applier_skip_settings(variables: Mapping[str, str]) -> tuple[str, ...]:
    """List, as `name=value`, the active settings that make a replica skip errors or transactions, such as
    `replica_skip_errors`.
    """
    names = (new if new in variables else old for new, old in _APPLIER_SKIP_VARIABLES.items())
    return tuple(f"{n}={variables[n]}" for n in names if variables.get(n, "") not in _SKIPPING_DISABLED_VALUES)


def list_non_durable_settings(variables: Mapping[str, str]) -> tuple[str, ...]:
    """List the settings, such as `sync_binlog=0`, with which a crash can leave the tables inconsistent with the binary
    log.

    The list is empty for a server without a binary log. Such a server stores GTIDs in the same transaction as the rows,
    so after a crash it fetches lost transactions again.
    """
    if variables.get("log_bin") == "OFF":
        return ()
    found = ((name, variables.get(name, "1")) for name in _DURABLE_FLUSH_VALUES)
    return tuple(f"{name}={value}" for name, value in found if value not in _DURABLE_FLUSH_VALUES[name])


def find_data_error(links: Iterable[ReplicaStatus]) -> int:
    """Return the number of an error that has stopped an applier and proves different data, or 0."""
    numbers = (link.apply_error.number for link in links if not link.applies)
    return next((each for each in numbers if each in _DIFFERENT_DATA_ERRORS), 0)


@dataclass(frozen=True, slots=True, kw_only=True)
class RowLossRiskFactors:
    """The settings and the start time of a database server that show whether it may lack rows although its GTID set is
    complete. The relay's own account can read them.
    """

    address: str
    uuid: str
    started: int
    filters: Sequence[str]
    skips: Sequence[str]
    lax_flushing: Sequence[str]
    links: Sequence[ReplicaStatus]
    """The server's replication channels, from SHOW REPLICA STATUS, through which it gets the source's data."""
    is_replica_status_hidden: bool = False
    are_filters_hidden: bool = False

    def to_server_observation(self) -> ServerDurabilityReport:
        filters = [each for link in self.links for each in link.filters] or self.filters
        omissions = _join_and_truncate_settings([*filters, *self.skips])
        is_known = self.links or (self.is_replica_status_hidden and omissions)
        return ServerDurabilityReport(
            identity=self.uuid,
            address=self.address,
            started=self.started,
            lax_flushing=_join_and_truncate_settings(self.lax_flushing),
            omissions=omissions if is_known else None,
            apply_error=find_data_error(self.links),
        )


def _join_and_truncate_settings(settings: Iterable[str]) -> str:
    return escape_and_truncate(", ".join(settings), _SETTINGS_SUMMARY_CHARS_MAX)


def read_row_loss_risk_factors(reader: ServerQueries, address: str) -> RowLossRiskFactors:
    """Read the settings through which a server could lack rows despite a complete GTID set: replication filters, error
    skipping and non-durable flushing. Also read its start time and replica status.
    """
    variables = reader.variables((*ROW_LOSS_RISK_VARIABLES, "server_uuid", "server_id"))
    is_mariadb = "server_uuid" not in variables
    words = ("ALL SLAVES",) if is_mariadb else ("REPLICA", "SLAVE")
    rows = reader.run_first_accepted_statement(*(f"SHOW {each} STATUS" for each in words))
    return RowLossRiskFactors(
        address=address,
        uuid=derive_server_identity(variables.get("server_uuid", ""), int(variables["server_id"])),
        started=reader.query_start_time(),
        filters=list_replication_filters(variables),
        skips=list_applier_skip_settings(variables),
        lax_flushing=list_non_durable_settings(variables),
        links=[ReplicaStatus.from_status_row(row) for row in rows or ()],
        is_replica_status_hidden=rows is None,
        are_filters_hidden=rows is None and not is_mariadb,
    )


def add_crash_evidence_from_binlogs(
    reader: ServerQueries, sighting: ServerDurabilityReport, *, since: str | None
) -> ServerDurabilityReport:
    """Return the server observation `sighting` with the name of the server's newest binlog file added, and with whether
    the server crashed or was shut down cleanly.

    `since` is the newest binlog file at the previous observation, "" if unknown, or None to skip the check for a crash.
    Anything that the account may not see is left out.
    """
    files = reader.run_first_accepted_statement("SHOW BINARY LOGS")
    if not files:
        return sighting
    shutdown, stops = (None, 0) if since is None else _classify_past_shutdowns(reader, files, since)
    return replace(
        sighting,
        binlog=str(files[-1]["Log_name"]),
        shutdown=shutdown,
        orderly_shutdowns=stops if shutdown == "last-orderly" and stops > 1 else 0,
    )


def _classify_past_shutdowns(
    reader: ServerQueries, files: Sequence[Mapping[str, Any]], since: str
) -> tuple[ShutdownKind | None, int]:
    """Determine whether the server has crashed since it wrote the binlog file `since`.

    Return the verdict, or None if the files cannot be examined, and the number of clean shutdowns that the files show
    after the last crash.

    A running server ends a file with ROTATE, and a clean shutdown ends it with STOP. A file that ends with neither was
    open during a crash.
    """
    variables = reader.variables(("binlog_checksum", "server_uuid"))
    checksum = 0 if variables.get("binlog_checksum") == "NONE" else _CHECKSUM_BYTES
    if not checksum and "server_uuid" not in variables:
        # Skip the check for past crashes on a MariaDB without binlog checksums, because SHOW BINLOG EVENTS would read
        # each file from its start and block commits meanwhile.
        return None, 0
    # A file that was deleted by hand is listed with size 0. Like a purged one, it shows no crash.
    files = [*dropwhile(lambda each: not int(each["File_size"]), files[:-1]), files[-1]]
    names = [str(each["Log_name"]) for each in files]
    if _read_event_type_at(reader, names[-1], 4) is None:
        return None, 0
    # Examine all binlog files if the file seen at the previous check (`since`) is still the newest. A restart always
    # begins a new file, so the same name means that the binary log was reset and its numbering began again.
    first = names.index(since) if since in names[:-1] else 0
    stops = 0
    for index in reversed(range(max(first, len(names) - 1 - _EXAMINED_BINLOG_FILES_MAX), len(names) - 1)):
        end = int(files[index]["File_size"]) - checksum
        end -= _ENCRYPTION_HEADER_BYTES if files[index].get("Encrypted") == "Yes" else 0
        rotation = end - _ROTATE_EVENT_BASE_BYTES - len(names[index + 1].encode())
        if _read_event_type_at(reader, names[index], rotation) == "Rotate":
            continue
        if _read_event_type_at(reader, names[index], end - _EVENT_HEADER_BYTES) != "Stop":
            # This binlog file was open during a crash. Ignore the crash if the server was later shut down cleanly and
            # kingbus has never observed the server before, because the crash may be years old.
            return "last-orderly" if stops and not since else "crash", stops
        stops += 1
    if not stops:
        return "unproven", 0
    is_covered = since in names or names[0].endswith(".000001")
    is_whole = is_covered and len(names) - first <= _EXAMINED_BINLOG_FILES_MAX
    return "orderly" if is_whole else "last-orderly", stops


def _read_event_type_at(reader: ServerQueries, file: str, position: int) -> str | None:
    """Return the type of the binlog event at `position` of the server's `file`, using SHOW BINLOG EVENTS. Return None
    if no event begins there.
    """
    name = file.replace("'", "''")
    rows = reader.run_first_accepted_statement(f"SHOW BINLOG EVENTS IN '{name}' FROM {position} LIMIT 1")
    return str(rows[0]["Event_type"]) if rows else None
