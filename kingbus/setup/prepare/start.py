"""Checks the place at which the operator wants a new relay to begin. No I/O."""

from kingbus.base.pb.command_pb2 import SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet, abbreviate_gtid_set
from kingbus.mysql.servers.server_info import FILE_POSITION_MODE
from kingbus.relay.source.session_plan import describe_invalid_start
from kingbus.setup.folder.site import SetupError
from kingbus.setup.prepare.survey import Server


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
