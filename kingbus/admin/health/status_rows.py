"""Builds the rows of the member, source and replica tables that `kingbus status` prints. This module does no I/O."""

from collections.abc import Collection, Iterator
from typing import Any, Final, TypeGuard, get_args

from kingbus.admin.health import replica_states
from kingbus.admin.health.report import ClusterHealthReport, SourceStatus, list_connected_replicas
from kingbus.admin.health.subjects import Subject, SubjectKind
from kingbus.admin.health.summary import ReplicaDisplayNames, format_duration_rounded_down, soonest_purge_sort_key
from kingbus.base.api_types import ClusterReplicaData, FailoverReadinessData, SyncerStatusData
from kingbus.base.inputs.units import parse_time
from kingbus.relay.state.failover_obstacles import FailoverObstacleKind, read_obstacle

MEMBER_COLUMNS: Final = {
    "name": "NAME",
    "role": "ROLE",
    "state": "STATE",
    "since": "SINCE",
    "listener": "REPLICAS AT",
    "version": "VERSION",
}
SOURCE_COLUMNS: Final = {
    "address": "ADDRESS",
    "channel": "CHANNEL",
    "status": "STATE",
    "behind": "BEHIND",
    "semi_sync": "SEMI-SYNC",
    "tls": "TLS",
    "current_gtid": "LAST GTID",
}
REPLICA_COLUMNS: Final = {
    "host": "REPLICA",
    "server_id": "ID",
    "node": "MEMBER",
    "channel": "CHANNEL",
    "state": "STATE",
    "sent": "SENT",
    "cut_off": "CUT OFF IN",
    "uuid": "UUID",
}


def build_member_table_rows(report: ClusterHealthReport) -> list[dict[str, Any]]:
    """Return one row for each cluster member for the table in `kingbus status`. If the cluster-wide status is
    unavailable, the rows come from the plain member list and lack the SINCE column.
    """
    if report["cluster_status"] is not None:
        return [
            {**each, "state": _member_state_label(is_up=each["isUp"], silent=each["problem"] is not None)}
            for each in report["cluster_status"]["members"]
        ]
    return [
        {
            **each,
            "role": "leader" if each["isLeader"] else "learner" if each["isLearner"] else "voter",
            "state": _member_state_label(is_up=each.get("isUp", True), silent=False),
        }
        for each in report["cluster"]
    ]


def _member_state_label(*, is_up: bool, silent: bool) -> str:
    if not is_up:
        return "down"
    return "no answer" if silent else "up"


def receiver_status_by_channel(report: ClusterHealthReport) -> dict[str, SyncerStatusData]:
    """Return the status of replication from each configured source server, by channel name. The default channel's name
    is "".
    """
    sources = {"": report["source"], **report["named_sources"]}
    return {channel: each for channel, each in sources.items() if _is_source_configured(each)}


def source_subject(source: SyncerStatusData, channel: str) -> Subject:
    return Subject(SubjectKind.SOURCE, source.get("current_addr") or source["mysql_addr"], channel)


def _is_source_configured(source: SourceStatus) -> TypeGuard[SyncerStatusData]:
    return bool(source.get("mysql_addr"))


def build_source_table_rows(report: ClusterHealthReport) -> list[dict[str, Any]]:
    """Return one row for each source server for the table in `kingbus status`. The table has no error column, because
    errors are printed at the top of the output.
    """
    return [
        {
            **source,
            "channel": channel,
            "address": source.get("current_addr") or source["mysql_addr"],
            "behind": format_duration_rounded_down(source.get("seconds_behind_source")),
            "semi_sync": _describe_semi_sync_state(source),
            "tls": _describe_tls_state(source),
        }
        for channel, source in receiver_status_by_channel(report).items()
    ]


def format_failover_readiness_lines(report: ClusterHealthReport, *, answered: Collection[str]) -> list[str]:
    """Return the lines of `kingbus status` that say whether an automatic failover would work, and which replicas could
    lose rows in a crash because of lax flush settings.

    A channel gets the failover line only if it uses semi-sync or a guard. The channels in `answered` are skipped,
    because their summary already has that line.
    """
    crashes = [
        f"After a crash, {each['address']} would be suspect: it has {each['lax_flushing']}"
        for source in receiver_status_by_channel(report).values()
        for each in source.get("instances") or ()
        if each.get("lax_flushing") and each["may_promote"] and not each["suspect"]
    ]
    failovers = [
        f"Automatic failover{f' of channel {channel}' if channel else ''}: {describe_failover_readiness(found)}"
        for channel, source in receiver_status_by_channel(report).items()
        if channel not in answered
        if (found := source.get("failover")) and (source["semi_sync"] or found["is_guarded"])
    ]
    return failovers + crashes


def format_log_retention_lines(report: ClusterHealthReport, now: float) -> Iterator[str]:
    """Yield a line for each channel that says how old its oldest stored binlog file is."""
    for channel in report["channels"]:
        if since := channel.get("first_time"):
            name = f" of channel {channel['name']}" if channel["name"] else ""
            age = format_duration_rounded_down(max(now - parse_time(since), 0))
            start = f"the start of {channel.get('first_file')} at {since}"
            if channel.get("first_is_complete"):
                yield f"The log{name} reaches back {age}, to {start} (the oldest stored binlog file)"
            else:
                yield (
                    f"The log{name} reaches back less than {age}: not to {start}, because that "
                    "file is stored only in part"
                )


def describe_failover_readiness(failover: FailoverReadinessData) -> str:
    """Return the text that names the replica that a guard would promote if the source died now, or that says why no
    automatic failover would happen.
    """
    if failover["candidate"]:
        return f"ready, to {failover['candidate']}"
    obstacle = read_obstacle(failover)
    if obstacle and obstacle.kind is FailoverObstacleKind.GUARDS_UNKNOWN:
        return f"not known: {obstacle.text}"
    return f"{'would not work' if failover['is_guarded'] else 'off'}: {obstacle.shown if obstacle else ''}"


def is_failover_blocked(failover: FailoverReadinessData) -> bool:
    """Tell whether guards are expected to replace a dead source, and it is known that they would not."""
    obstacle = read_obstacle(failover)
    is_unknown = obstacle and obstacle.kind is FailoverObstacleKind.GUARDS_UNKNOWN
    return failover["is_guarded"] and not (failover["candidate"] or is_unknown)


def _describe_tls_state(source: SyncerStatusData) -> str | None:
    """Return the TLS column of `kingbus status` for the connection to a source server, such as "encrypted, verified".
    Return None if there is no connection, or if the leader does not report its encryption.
    """
    is_encrypted, mode = source.get("is_encrypted"), source.get("tls", "")
    if is_encrypted is None:
        return None
    if not is_encrypted:
        return "not encrypted"
    return "encrypted, verified" if mode.startswith("verify") else "encrypted"


def _describe_semi_sync_state(source: SyncerStatusData) -> str:
    if not source.get("semi_sync"):
        return "off"
    if not source.get("semi_sync_active"):
        return "not active"
    return {True: "on, commits safe", False: "on, commits NOT safe", None: "on"}[source.get("commits_are_safe")]


def build_replica_table_rows(report: ClusterHealthReport) -> list[dict[str, Any]]:
    """Return one table row for each known replica, sorted by state and then by how soon a binlog file that it needs
    will be purged.
    """
    status = report["cluster_status"]
    rows: list[dict[str, Any]] = [
        {
            **replica,
            "state": replica_states.state_of_connected_replica(replica),
            "sent": _describe_send_lag(replica),
            "cut_off": format_duration_rounded_down(replica.get("seconds_until_cut_off")),
        }
        for replica in sorted(list_connected_replicas(report), key=soonest_purge_sort_key)
    ]
    rows += [
        {
            **absent,
            "server_id": None,
            "node": None,
            "state": replica_states.state_of_disconnected_replica(absent, report["archive"]),
            "sent": f"last seen {absent['last_seen']}",
            "cut_off": None if absent["is_cut_off"] else format_duration_rounded_down(absent["seconds_until_cut_off"]),
        }
        for absent in sorted(status["away"] if status else (), key=soonest_purge_sort_key)
    ]
    return sorted(rows, key=lambda row: get_args(replica_states.ReplicaState).index(row["state"]))


def _describe_send_lag(replica: ClusterReplicaData) -> str:
    """Return the SENT column of `kingbus status` for a replica: "all" if the replica has been sent every transaction,
    or else a text such as "5 min behind" or "unknown".
    """
    if replica["lag_bytes"] == 0:
        return "all"
    behind = format_duration_rounded_down(replica["lag_seconds"])
    return f"{behind} behind" if behind else "unknown"


def build_replica_display_names(report: ClusterHealthReport) -> ReplicaDisplayNames:
    """Return a `ReplicaDisplayNames` object, which gives each replica in `report` a unique display name for health
    messages.
    """
    status = report["cluster_status"]
    return (
        ReplicaDisplayNames.from_cluster_status(status) if status else ReplicaDisplayNames(report["server"]["slaves"])
    )


def are_archive_counts_unknown(files: int, read_error: str | None) -> bool:
    """Tell whether a node knows no archived file and cannot read the catalogue, so that it counts all as waiting."""
    return bool(read_error) and not files
