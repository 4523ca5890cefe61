"""Converts the admin API's status of the source and the replica listener into label/value pairs that the CLI prints.

Fields that do not apply are left out, while `--json` prints every field.
"""

from collections.abc import Mapping
from typing import Any, Final

from kingbus.admin.health.status_rows import describe_failover_readiness
from kingbus.admin.health.summary import format_duration_rounded_down

ApiStatusData = Mapping[str, Any]

_SOURCE_CHOICE_EXPLANATIONS: Final = {
    "named": "it was configured",
    "failover": "`kingbus source failover` named it",
    "promoted": "it was promoted",
    "moved": "the source has moved there",
    "peer": "it is in the source's replication group",
}
_SUMMARY_FIELD_LABELS: Final = {
    "data_dir": "Data directory",
    "executed_gtid_set": "Executed GTIDs",
    "executed_with_whole_log": "GTIDs in the whole log",
    "files_only_in_archive": "Files only in the archive",
}


def format_source_status_fields(source: ApiStatusData) -> dict[str, object]:
    """Convert the admin API's reply from `/binlog/syncer/status` into the label/value pairs that
    `kingbus source status` prints.
    """
    address = source.get("current_addr") or source.get("mysql_addr")
    retired = [each["mysql_addr"] or each["server_uuid"] for each in source.get("retired", ())]
    chosen, promotion = source.get("chosen_because"), source.get("promotion")
    fields = {
        "State": source["status"] or "unknown",
        "Error": source.get("error"),
        "Source": address or ("none is set" if source["status"] else None),
        "Chosen because": _SOURCE_CHOICE_EXPLANATIONS.get(chosen or "", chosen),
        "Other addresses": [each for each in source.get("mysql_addrs", ()) if each != address],
        "Former sources": retired,
        "Group member to follow": source.get("follows"),
        "Source version": source.get("source_version"),
        "Source UUID": source.get("source_uuid"),
        "User": source.get("mysql_user"),
        "Login": source.get("login"),
        "AWS region": source.get("aws_region"),
        "Encrypted": describe_source_encryption(source) if address else None,
        "Semi-sync": _describe_semi_sync(source) if address else None,
        "Automatic failover": describe_failover_readiness(source["failover"]) if source.get("failover") else None,
        "Last promotion": promotion and f"{promotion['candidate']}: {promotion['state']}",
        "Acknowledged up to": _format_file_position(source, "acknowledged_file", "acknowledged_position"),
        "Behind the source": format_duration_rounded_down(source.get("seconds_behind_source")),
        "Received until": source.get("received_until"),
        "Last event received": source.get("last_received"),
        "Source's clock": _describe_clock_difference(source.get("clock_difference_seconds")),
        "Source keeps binlogs": _format_retention(source),
        **_binlog_position_fields(source),
        "GTIDs given up": source.get("given_up_gtid_set"),
        "Relay's server id": source.get("syncer_id"),
        "Relay's UUID": source.get("syncer_uuid"),
    }
    return drop_empty_fields(fields)


def describe_source_encryption(source: ApiStatusData) -> str:
    """Describe whether the connection to the source is encrypted, and which TLS mode is configured."""
    is_encrypted, mode = source.get("is_encrypted"), source.get("tls")
    unknown = "unknown" if source["status"] == "running" else "not connected"
    state = {True: "yes", False: "no", None: unknown}[is_encrypted]
    if is_encrypted is False and mode == "preferred":
        state = "no, the source does not offer TLS"
    return f"{state} (--tls {mode})" if mode else state


def format_listener_status_fields(listener: ApiStatusData) -> dict[str, object]:
    """Convert the admin API's reply from `/binlog/server/status` into the label/value pairs that
    `kingbus server status` prints.
    """
    fields = {
        "State": listener["status"],
        "Address": listener["addr"],
        "User": listener["user"],
        "Replicas": len(listener["slaves"]),
    }
    return drop_empty_fields(fields | _binlog_position_fields(listener))


def label_restore_summary_fields(summary: ApiStatusData) -> dict[str, object]:
    """Convert the result of `kingbus storage recover` or `kingbus storage restore` into label/value pairs for printing,
    by replacing its JSON keys with readable labels.
    """
    return {_SUMMARY_FIELD_LABELS.get(key, key.replace("_", " ").capitalize()): value for key, value in summary.items()}


def _binlog_position_fields(data: ApiStatusData) -> dict[str, object]:
    return {
        "Last GTID": data.get("current_gtid"),
        "Log ends at": _format_file_position(data, "last_binlog_file", "last_file_position"),
        "Executed GTIDs": data.get("executed_gtid_set"),
        "Purged GTIDs": data.get("purged_gtid_set"),
    }


def _describe_semi_sync(source: ApiStatusData) -> str:
    if not source.get("semi_sync"):
        return "off"
    if source["status"] != "running":
        return "configured, but nothing is acknowledged: commits at the source may wait"
    if not source.get("semi_sync_active"):
        return "configured, but the source does not wait for the relay"
    return {
        True: "on, every confirmed commit is in the relay",
        False: "on, but a confirmed commit may NOT be in the relay",
        None: "on",
    }[source.get("commits_are_safe")]


def _format_file_position(data: ApiStatusData, file: str, position: str) -> str | None:
    return f"{data[file]}:{data[position]}" if data.get(file) else None


def _describe_clock_difference(ahead: int | None) -> str | None:
    # Ignore a difference of one second, because the source reports its time in whole seconds.
    if ahead is None or abs(ahead) <= 1:
        return None
    return f"{format_duration_rounded_down(abs(ahead))} {'ahead' if ahead > 0 else 'behind'}"


def _format_retention(source: ApiStatusData) -> str | None:
    if (seconds := source.get("source_keeps_seconds")) is None:
        return None
    kept = "not at all" if seconds == 0 else format_duration_rounded_down(seconds)
    return f"{kept} ({'measured' if source.get('is_retention_measured') else 'configured'})"


def drop_empty_fields(fields: Mapping[str, object]) -> dict[str, object]:
    return {label: value for label, value in fields.items() if value not in (None, "", [])}
