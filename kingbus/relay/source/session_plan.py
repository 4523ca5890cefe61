"""Checks a source's configuration, and plans where the relay starts to replicate after it connects to the source."""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from kingbus.base.inputs.addresses import Address
from kingbus.base.inputs.logins import choose_aws_region
from kingbus.base.pb.command_pb2 import ServerConfig, SourceConfig
from kingbus.mysql.binlog.gtid import GtidSet, MalformedGtidSetError
from kingbus.mysql.binlog.mariadb_gtid import MARIADB, MYSQL, is_mariadb_domain_server_key
from kingbus.mysql.binlog.mariadb_order import trim_set_to_position
from kingbus.mysql.protocol.compression import CompressionAlgorithm
from kingbus.mysql.servers.group import GROUP_ROLE_PRIMARY
from kingbus.mysql.servers.login_tokens import TOKEN_NEEDS_TLS_TEXT
from kingbus.mysql.servers.server_info import (
    AUTO_MODE,
    DEFAULT_SOURCE_TIMEOUT_SECONDS,
    FILE_POSITION_MODE,
    GTID_MODE,
    SourceInfo,
    is_current_source,
)
from kingbus.relay.state.contents import copy_protobuf_message
from kingbus.relay.state.relay_state import RelayState

if TYPE_CHECKING:
    from kingbus.mysql.servers.connection import SourceConnection

_BINLOG_FILE_NAME_PATTERN: Final = re.compile(r"[^\0/\\:]{1,500}\.\d{6,20}")
_START_FROM_EARLIEST: Final = "earliest"
_START_FROM_NOW: Final = "now"


def describe_invalid_source_config(config: SourceConfig) -> str:
    """Return why a source configuration cannot work, or an empty string if it is valid."""
    if config.flavor not in {"", MYSQL, MARIADB}:
        return f"unknown flavor {config.flavor!r} of a source; it is mysql or mariadb"
    if config.semi_sync and config.compression:
        # Refuse semi-sync over a compressed connection. Both features reset the packet sequence numbers, and we have
        # not observed how a real source and replica combine them.
        return "semi-sync over a compressed connection is not available yet"
    if config.semi_sync and config.follow not in {"", GROUP_ROLE_PRIMARY}:
        return f"semi-sync needs the primary of a replication group, but the `follow` option is set to {config.follow}"
    if config.mode not in {"", AUTO_MODE, GTID_MODE, FILE_POSITION_MODE}:
        return f"mode {config.mode!r} is neither {GTID_MODE} nor {FILE_POSITION_MODE}"
    if config.compression not in {"", *(each.value for each in CompressionAlgorithm)}:
        return f"compression {config.compression!r} is neither zlib nor zstd"
    if not config.addresses:
        return "no source address is configured"
    return _describe_invalid_login(config) or describe_invalid_start(config)


def _describe_invalid_login(config: SourceConfig) -> str:
    if config.login and config.tls.mode == "disabled":
        return TOKEN_NEEDS_TLS_TEXT
    try:
        for address in config.addresses if config.aws_region else ():
            choose_aws_region(config.aws_region, Address.parse(address).host)
    except ValueError as error:
        return f"aws-region {error}"
    return ""


def describe_invalid_start(config: SourceConfig) -> str:
    """Return why `start_from` does not fit the mode or the flavor, or an empty string."""
    if config.start_from in {"", _START_FROM_EARLIEST, _START_FROM_NOW}:
        return ""
    if config.mode == AUTO_MODE and _BINLOG_FILE_NAME_PATTERN.fullmatch(config.start_from):
        return ""
    if config.mode == FILE_POSITION_MODE:
        if _BINLOG_FILE_NAME_PATTERN.fullmatch(config.start_from) is None:
            return f"start-from: {config.start_from[:80]!r} is not the name of a binary log file"
    else:
        try:
            start = GtidSet.parse(config.start_from)
        except MalformedGtidSetError as error:
            return f"start-from: {error}"
        flavor = configured_source_flavor(config)
        if any(is_mariadb_domain_server_key(uuid) != (flavor == MARIADB) for uuid in start.uuids()):
            return f"start-from: {start} is no GTID set of a {flavor} source"
    return ""


def configured_source_flavor(config: SourceConfig) -> str:
    """Return the source's flavor (`mysql` or `mariadb`) as configured, or as implied by the format of the GTIDs in
    `start_from`. Return "" if neither tells.
    """
    if (
        config.flavor
        or config.mode == FILE_POSITION_MODE
        or config.start_from in {"", _START_FROM_EARLIEST, _START_FROM_NOW}
    ):
        return config.flavor
    try:
        uuids = list(GtidSet.parse(config.start_from).uuids())
    except MalformedGtidSetError:
        return ""
    return "" if not uuids else MARIADB if is_mariadb_domain_server_key(uuids[0]) else MYSQL


def encode_connect_timeout_for_raft(seconds: float | None) -> int:
    """Convert the `connect-timeout` option to whole seconds for the Raft log. The default is stored as 0, as in entries
    from before that option.
    """
    whole = math.ceil(seconds or 0)
    return 0 if whole == DEFAULT_SOURCE_TIMEOUT_SECONDS else whole


def changes_replication_mode(state: RelayState, config: SourceConfig) -> bool:
    """Return whether the configuration switches between GTID mode and position mode for a relay that already has binlog
    files.
    """
    begun = state.source.mode if state.source is not None else ""
    return not state.is_empty and (config.mode or GTID_MODE) not in {AUTO_MODE, begun or GTID_MODE}


def keep_mode_of_log(state: RelayState, config: SourceConfig) -> SourceConfig:
    """Return the configuration with the relay's own mode instead of `auto`, if the relay has binlog files."""
    if config.mode != AUTO_MODE or state.is_empty:
        return config
    kept = copy_protobuf_message(config)
    kept.mode = (state.source.mode if state.source is not None else "") or GTID_MODE
    kept.start_from = _START_FROM_EARLIEST
    return kept


def explain_impossible_mode_change(state: RelayState, config: SourceConfig) -> str:
    """Return why the relay cannot switch between replication by GTID and by file position, as `config` asks, given the
    binlog files that it already has. Return "" if the switch is possible or the mode is unchanged.
    """
    if not changes_replication_mode(state, config):
        return ""
    begun, mode = (
        (GTID_MODE, FILE_POSITION_MODE) if config.mode == FILE_POSITION_MODE else (FILE_POSITION_MODE, GTID_MODE)
    )
    if mode == FILE_POSITION_MODE or state.flavor == MARIADB or not state.files:
        return f"the relay was started in mode {begun} and cannot continue in mode {mode}"
    return ""


def defer_change_to_gtids(state: RelayState, config: SourceConfig) -> SourceConfig:
    """Return the configuration to store. If it changes the relay to GTIDs, it stays by position and notes the wish.

    The receiver makes the change as soon as that is safe; see `relay.source.modes`.
    """
    if not changes_replication_mode(state, config) or explain_impossible_mode_change(state, config):
        return config
    deferred = copy_protobuf_message(config)
    deferred.mode, deferred.awaits_gtids, deferred.start_from = FILE_POSITION_MODE, True, _START_FROM_EARLIEST
    return deferred


def get_requested_mode(config: SourceConfig) -> str:
    """Return the mode that the operator has asked for, or "" if none."""
    return GTID_MODE if config.awaits_gtids else config.mode


def describe_source_flavor_mismatch(log_flavor: str, config: SourceConfig) -> str:
    """Return an error message if the configured source flavor (MySQL or MariaDB) differs from `log_flavor`, the flavor
    of the relay's stored binlog files. Otherwise return "".
    """
    flavor = config.flavor or log_flavor
    return "" if log_flavor in {"", flavor} else flavor_mismatch_message(log_flavor, flavor)


def flavor_mismatch_message(log_flavor: str, flavor: str) -> str:
    """Format the error message for an attempt to replicate from MariaDB when the relay's stored binlog files came from
    MySQL, or the reverse.
    """
    return (
        f"this cluster relays a {log_flavor} source and cannot continue with a {flavor} source; "
        "the first source of a cluster determines its flavor"
    )


def start_set(config: SourceConfig, info: SourceInfo) -> GtidSet:
    """Return the GTIDs that a relay without binlog files skips when it first replicates, according to the option
    `start_from`: the source's purged set for `earliest`, its executed set for `now`, or the given set.
    """
    if config.mode == FILE_POSITION_MODE:
        return GtidSet()
    if config.start_from in {"", _START_FROM_EARLIEST} or config.mode == AUTO_MODE:
        return info.gtid_purged.copy()
    if is_start_from_now_configured(config):
        return trim_set_to_position(info.gtid_executed, info.position).copy()
    return GtidSet.parse(config.start_from)


def is_start_from_now_configured(config: SourceConfig) -> bool:
    """Return whether the option `start_from` is `now`, so that a new relay skips the source's existing transactions."""
    return config.start_from == _START_FROM_NOW


async def choose_start_binlog_file(config: SourceConfig, source: SourceConnection) -> str | None:
    """Choose the source's binlog file at which a new relay starts to replicate. Return a file name, "" for the oldest
    file, or None to start by GTID set.

    Without GTIDs a relay always starts at the beginning of a file, so `now` means the file being written. With GTIDs,
    "" is returned only if the oldest files are empty, because a start by GTID set would skip them.
    """
    is_earliest = config.start_from in {"", _START_FROM_EARLIEST}
    if config.mode != FILE_POSITION_MODE:
        return "" if is_earliest and await source.is_oldest_binlog_empty() else None
    if is_earliest:
        return ""
    return (await source.newest_binlog_end())[0] if config.start_from == _START_FROM_NOW else config.start_from


def address_to_report_to_source(
    servers: Mapping[int, ServerConfig], member: int, *, hostname: str, source: str
) -> tuple[str, int]:
    """Return the host and port that the relay reports when it registers as a replica of `source`, like MySQL's
    `report_host` and `report_port`.

    This is an address on which the relay serves replicas, preferably that of the node `member`. If the source's host
    cannot reach any such address, the port is 0, which topology tools ignore.
    """
    is_local = Address.parse(source).is_loopback
    for each in sorted(servers.values(), key=lambda each: (each.member_id != member, each.member_id)):
        if not each.started:
            continue
        address = Address.parse(each.address)
        if address.is_wildcard and each.member_id == member:
            return hostname, address.port
        if not address.is_wildcard and (is_local or not address.is_loopback):
            return address.host, address.port
    return hostname, 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationSessionPlan:
    """The starting values for a new replication connection to the source: the GTID set to start from, and `epoch`, a
    counter that increases whenever the source's binlog files do not continue those stored so far.
    """

    epoch: int
    start_set: GtidSet
    """The GTIDs that the relay skips when it first replicates from the source. This is ignored once the relay has
    binlog files.
    """


def plan_replication_session(
    state: RelayState, config: SourceConfig, info: SourceInfo, *, new_epoch: bool
) -> ReplicationSessionPlan:
    """Choose the starting GTID set and the epoch number for a new replication connection to the source.

    An epoch is an unbroken series of binlog files from one server. The number increases if the server's UUID has
    changed, if `new_epoch` is set (the source reused a file name), or if an operator has accepted the loss of some
    transactions. A stored place has begun its epoch already.
    """
    is_placed = state.place.epoch == state.epoch and state.place.server_uuid == info.server_uuid.lower()
    goes_on = (is_placed or is_current_source(info, state.source)) and not new_epoch and not state.accepted_gap
    return ReplicationSessionPlan(epoch=state.epoch if goes_on else state.epoch + 1, start_set=start_set(config, info))
