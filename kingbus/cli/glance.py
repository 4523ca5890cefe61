"""The rows of `kingbus status`, from the routes' data. Pure.

`facts["cluster_status"]` is the reply of `GET /cluster/status`, or None if that failed or the node
is of an older version. Then only the node's own replicas are known.
"""

from typing import Any, Final

from kingbus.admin.urgent import Facts, ReplicaNames, duration, urgency, urgent, warnings_by_members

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
    "node": "NODE",
    "channel": "CHANNEL",
    "state": "STATE",
    "behind": "BEHIND",
    "cut_off": "CUT OFF IN",
    "uuid": "UUID",
}
AWAY_COLUMNS: Final = {
    "host": "REPLICA",
    "channel": "CHANNEL",
    "last_seen": "LAST SEEN",
    "cut_off": "CUT OFF IN",
    "uuid": "UUID",
}


def member_rows(facts: Facts) -> list[dict[str, Any]]:
    """All members. An older node does not know since when they are up."""
    if facts["cluster_status"] is not None:
        return [
            {**each, "state": _state(is_up=each["isUp"], silent=each["problem"] is not None)}
            for each in facts["cluster_status"]["members"]
        ]
    return [
        {
            **each,
            "role": "leader" if each["isLeader"] else "learner" if each["isLearner"] else "voter",
            "state": _state(is_up=each.get("isUp", True), silent=False),
        }
        for each in facts["cluster"]
    ]


def _state(*, is_up: bool, silent: bool) -> str:
    if not is_up:
        return "down"
    return "no answer" if silent else "up"


def sources_of(facts: Facts) -> dict[str, Facts]:
    """The sources of all channels that have one, by channel."""
    sources = {"": facts["source"], **facts["named_sources"]}
    return {channel: each for channel, each in sources.items() if each.get("mysql_addr")}


def source_rows(facts: Facts) -> list[dict[str, Any]]:
    """The sources of all channels that have one, one row each. Errors are in the verdict."""
    return [
        {
            **source,
            "channel": channel,
            "address": source.get("current_addr") or source["mysql_addr"],
            "behind": duration(source.get("seconds_behind_source")),
            "semi_sync": _semi_sync(source),
        }
        for channel, source in sources_of(facts).items()
    ]


def _semi_sync(source: Facts) -> str:
    if not source.get("semi_sync"):
        return "off"
    if not source.get("semi_sync_active"):
        return "not active"
    return {True: "on, commits safe", False: "on, commits NOT safe", None: "on"}[
        source.get("commits_are_safe")
    ]


def replica_rows(facts: Facts) -> list[dict[str, Any]]:
    """The attached replicas of all members, those that will be cut off soonest first."""
    told = facts["cluster_status"]
    own = [{**each, "node": facts["node"]["name"]} for each in facts["server"]["slaves"]]
    found = own if told is None else told["replicas"]
    rows = [
        {
            **each,
            "state": "up to date" if each["lag_bytes"] == 0 else "reading",
            "behind": duration(each["lag_seconds"]),
            "cut_off": duration(each.get("seconds_until_cut_off")),
        }
        for each in found
    ]
    return sorted(rows, key=urgency)


def replica_names(facts: Facts) -> ReplicaNames:
    """What the replicas are called in sentences."""
    told = facts["cluster_status"]
    return ReplicaNames.in_cluster(told) if told else ReplicaNames(facts["server"]["slaves"])


def away_rows(facts: Facts) -> list[dict[str, Any]]:
    """Disconnected replicas, those that will be cut off soonest first."""
    told = facts["cluster_status"]["away"] if facts["cluster_status"] is not None else []
    return sorted(({**each, "cut_off": _cut_off(each)} for each in told), key=urgency)


def _cut_off(replica: Facts) -> str | None:
    """When a file that the replica needs will be purged, at the present rate."""
    return "is cut off" if replica["is_cut_off"] else duration(replica["seconds_until_cut_off"])


def members_warnings(facts: Facts) -> dict[str, list[str]]:
    """All members' warnings, each once, with the names of the members."""
    told = facts["cluster_status"]
    return warnings_by_members([facts["node"]] if told is None else told["members"])


def warnings_of(facts: Facts) -> list[str]:
    """The warnings in one sentence each, with members that do not answer and replicas in danger."""
    told = facts["cluster_status"]
    return list(facts["node"]["warnings"]) if told is None else urgent(told)
