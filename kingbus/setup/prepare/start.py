"""Decides what a new relay keeps: checks the place at which the operator wants it to begin, and chooses the nodes'
reserve. No I/O.
"""

import math
from collections.abc import Sequence
from typing import Final

from kingbus.base.inputs.units import format_size
from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.session_plan import describe_invalid_start
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server

_GB: Final = 1 << 30
RESERVE_MIN: Final = 4 * _GB
_ABSENCE_SECONDS: Final = 3 * 86400
"""How long a replica may be away: a weekend."""


def require_start(wanted: str, primary: Server, mode: str, *, hint: str) -> None:
    """Raise SetupError unless `primary` can send its log from `wanted`, a value of --start-from."""
    if why := _find_obstacle(wanted, primary, mode):
        place = "the name of a file" if mode == FILE_POSITION_MODE else "a GTID set"
        raise SetupError(why, hint=f"{hint} earliest, now or {place} of {primary.address}")


def _find_obstacle(wanted: str, primary: Server, mode: str) -> str:
    if wanted in {"", "earliest", "now"}:
        return ""
    facts = primary.facts
    if why := describe_invalid_start(SourceConfig(start_from=wanted, mode=mode, flavor=facts.dialect.flavor)):
        return why
    if mode == FILE_POSITION_MODE:
        is_absent = primary.binlog_files and wanted not in primary.binlog_files
        return f"start-from: {primary.address} has no file {wanted}" if is_absent else ""
    start, purged = GtidSet.parse(wanted), primary.purged if facts.dialect.is_mariadb else facts.purged
    if lost := facts.missing_gtids(purged, had=start):
        return f"start-from: {primary.address} has purged {abbreviate_gtid_set(lost)}, which the relay would need"
    if unknown := facts.missing_gtids(start, had=primary.gtids):
        return f"start-from: {primary.address} has not executed {abbreviate_gtid_set(unknown)}"
    return ""


def choose_reserve(primary: Server, servers: Sequence[Server], wanted: int | None) -> int:
    """Check the reserve `wanted`, or estimate one for three days. Raises SetupError.

    The estimate is never based on more than the primary's binary logs take today, because a node may share its disk
    with a server.
    """
    file_size = max(int(each.variables.get("max_binlog_size", _GB)) for each in servers)
    if wanted is not None:
        if wanted < 3 * file_size:
            raise SetupError(
                f"--reserve must be at least {format_size(3 * file_size)}, three times the servers' max_binlog_size"
            )
        return wanted
    covered = min(primary.uptime, primary.retention_seconds or math.inf)
    written = primary.binlog_bytes * _ABSENCE_SECONDS / max(covered, _ABSENCE_SECONDS)
    return math.ceil(max(RESERVE_MIN, 3 * file_size + written * 4 / 3) / _GB) * _GB
