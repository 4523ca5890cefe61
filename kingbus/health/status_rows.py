"""Builds the rows of the member, source and replica tables that `kingbus status` prints. This
module does no I/O.
"""

from collections.abc import Collection, Iterator
from typing import Any, Final, TypeGuard, get_args

from kingbus.api_types import ClusterReplicaData, FailoverReadinessData, SyncerStatusData
from kingbus.health import replica_states
from kingbus.health.report import ClusterHealthReport, SourceStatus, attached_replicas
from kingbus.health.summary import ReplicaNames, cut_off_urgency_key, format_duration_rounded_down
from kingbus.inputs.units import parse_time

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


def member_rows(report: ClusterHealthReport) -> list[dict[str, Any]]:
    """Return one table row for each member. An older node does not report since when the members
    have been up.
    """
    if report["cluster_status"] is not None:
        return [
            {
                **each,
                "state": _member_state_label(
                    is_up=each["isUp"], silent=each["problem"] is not None
                ),
            }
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
    """Return the receiver status of each channel that has a source, by channel name."""
    sources = {"": report["source"], **report["named_sources"]}
    return {channel: each for channel, each in sources.items() if _is_configured(each)}


def _is_configured(source: SourceStatus) -> TypeGuard[SyncerStatusData]:
    return bool(source.get("mysql_addr"))


def source_rows(report: ClusterHealthReport) -> list[dict[str, Any]]:
    """Return one table row for each channel's source. Errors are left out, because the verdict
    shows them.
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


def failover_lines(report: ClusterHealthReport, *, answered: Collection[str]) -> list[str]:
    """Return the lines of `kingbus status` that say whether an automatic failover would work, and
    which replicas could lose rows in a crash because of lax flush settings.

    A channel gets the failover line only if it uses semi-sync or a failover guard. The channels in
    `answered` are skipped, because their summary already has that line.
    """
    crashes = [
        f"After a crash, {each['address']} would be suspect: it has {each['lax_flushing']}"
        for source in receiver_status_by_channel(report).values()
        for each in source.get("instances") or ()
        if each.get("lax_flushing") and each["may_promote"] and not each["suspect"]
    ]
    failovers = [
        f"Automatic failover{f' of channel {channel}' if channel else ''}: "
        f"{describe_failover_readiness(found)}"
        for channel, source in receiver_status_by_channel(report).items()
        if channel not in answered
        if (found := source.get("failover")) and (source["semi_sync"] or found["is_guarded"])
    ]
    return failovers + crashes


def format_log_retention_lines(report: ClusterHealthReport, now: float) -> Iterator[str]:
    """Yield a line for each channel that says how old its oldest stored binlog file is. Nodes of
    older versions do not report that age, and yield no line.
    """
    for channel in report["channels"]:
        if since := channel.get("first_time"):
            name = f" of channel {channel['name']}" if channel["name"] else ""
            age = format_duration_rounded_down(max(now - parse_time(since), 0))
            start = f"the start of {channel.get('first_file')} at {since}"
            if channel.get("first_is_complete"):
                yield (
                    f"The log{name} reaches back {age}, to {start} (the oldest stored binlog file)"
                )
            else:
                yield (
                    f"The log{name} reaches back less than {age}: the stored binlogs lack a part "
                    f"after {start}"
                )


def describe_failover_readiness(failover: FailoverReadinessData) -> str:
    """Return the text that names the replica that a failover guard would promote if the source died
    now, or that says why no automatic failover would happen.
    """
    if failover["candidate"]:
        return f"ready, to {failover['candidate']}"
    return f"{'would not work' if failover['is_guarded'] else 'off'}: {failover['obstacle']}"


def _describe_tls_state(source: SyncerStatusData) -> str | None:
    """Describe the encryption of the connection to the source. Return None if there is no
    connection, or the leader does not report it.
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
    return {True: "on, commits safe", False: "on, commits NOT safe", None: "on"}[
        source.get("commits_are_safe")
    ]


def replica_rows(report: ClusterHealthReport) -> list[dict[str, Any]]:
    """Return one table row for each known replica, sorted by state and then by how soon a binlog
    file that it needs will be purged.
    """
    status = report["cluster_status"]
    rows: list[dict[str, Any]] = [
        {
            **replica,
            "state": replica_states.state_of_attached_replica(replica),
            "sent": _describe_send_lag(replica),
            "cut_off": format_duration_rounded_down(replica.get("seconds_until_cut_off")),
        }
        for replica in sorted(attached_replicas(report), key=cut_off_urgency_key)
    ]
    rows += [
        {
            **absent,
            "server_id": None,
            "node": None,
            "state": replica_states.state_of_absent_replica(absent, report["archive"]),
            "sent": f"last seen {absent['last_seen']}",
            "cut_off": None
            if absent["is_cut_off"]
            else format_duration_rounded_down(absent["seconds_until_cut_off"]),
        }
        for absent in sorted(status["away"] if status else (), key=cut_off_urgency_key)
    ]
    return sorted(rows, key=lambda row: get_args(replica_states.State).index(row["state"]))


def _describe_send_lag(replica: ClusterReplicaData) -> str:
    """Describe how far a replica lags in receiving transactions from the node that serves it."""
    if replica["lag_bytes"] == 0:
        return "all"
    behind = format_duration_rounded_down(replica["lag_seconds"])
    return f"{behind} behind" if behind else "unknown"


def replica_names(report: ClusterHealthReport) -> ReplicaNames:
    """Return the object that gives each replica of the report an unambiguous name for messages."""
    status = report["cluster_status"]
    return ReplicaNames.in_cluster(status) if status else ReplicaNames(report["server"]["slaves"])
