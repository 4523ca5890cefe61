"""The health checks for MySQL replicas: replicas that were refused, are disconnected, lag behind, or need binlog files
that are or will soon be purged. This module does no I/O.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kingbus.admin.health import replica_states
from kingbus.admin.health.checks.finding import Finding, build_finding
from kingbus.admin.health.report import ClusterHealthReport, list_connected_replicas
from kingbus.admin.health.status_rows import (
    build_member_table_rows,
    build_replica_display_names,
    receiver_status_by_channel,
)
from kingbus.admin.health.summary import (
    NEEDED_FILE_PURGE_WARNING_SECONDS,
    describe_time_until_cut_off,
    format_duration_rounded_down,
    list_missed_replicas,
    soonest_purge_sort_key,
)
from kingbus.admin.health.table import is_managed
from kingbus.base.api_types import InstanceData, SeenReplicaData
from kingbus.base.problems import Effect, ProblemCode, problem_kinds
from kingbus.base.texts import (
    add_channel_option_to_commands,
    format_instance_add_command,
    format_instance_seed_command,
    format_shell_arguments,
    format_source_rejoin_command,
)
from kingbus.relay.state.old_records import is_marked_as_connector

_CAUSE_AND_ADVICE_BY_REFUSAL: Final = {
    "purged": ("it needs transactions that are purged", f"rebuild it: `{format_instance_seed_command()}`"),
    "early": ("it stands before the place at which the relay began", f"rebuild it: `{format_instance_seed_command()}`"),
    "ahead": (
        "it has transactions that the relay lacks",
        (
            f"if the source has lost them, rebuild the replica: `{format_instance_seed_command()}`. If the source has "
            "received those very transactions since: `START REPLICA`; equal GTIDs do not show that"
        ),
    ),
}
"""Maps each reason for which kingbus rejects a replica with MySQL error 1236 to the (cause, advice) texts that
`kingbus doctor` prints.
"""
_DEFAULT_REFUSAL_TEXTS: Final = (
    "its Last_IO_Error has the reason",
    ProblemCode.REPLICA_DOES_NOT_FIT.kind.advice,
)
_REBUILD_WITHOUT_GTIDS_TEXT: Final = "rebuild the replica from a new backup of the source, and attach it by position"
_REBUILD_WITHOUT_DONOR_TEXT: Final = "rebuild the replica from a new dump of the source, and attach it again"
_NEW_SNAPSHOT_TEXT: Final = "let the connector take a new snapshot"
_MEND_CONNECTOR_TEXT: Final = "remove the cause in the connector's log, and start it"
_NEEDED_FILE_PURGED_SOON_TEXT: Final = "will be cut off within the hour"


def check_refused_replicas(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each replica whose binlog request kingbus rejected with MySQL error 1236. Such a replica does
    not reconnect by itself.
    """
    status, names = report["cluster_status"], build_replica_display_names(report)
    found = [each for each in status["away"] if each.get("refusal")] if status else []
    counts = Counter(_disconnected_replica_state(report, replica) for replica in found)
    for replica in found:
        cause, advice = _CAUSE_AND_ADVICE_BY_REFUSAL.get(replica["refusal"] or "", _DEFAULT_REFUSAL_TEXTS)
        name = names.subject_of(replica)
        state = _disconnected_replica_state(report, replica)
        who = f"{name} is" if counts[state] == 1 else f"{counts[state]} replicas are"
        how = f"{state} with error 1236"
        seed = _seed_command(report, replica)
        advice = advice.replace(format_instance_seed_command(), seed)
        rebuild = f"rebuild the replica: {seed}"
        if (restore := _advise_restore(report, replica)) and replica["refusal"] in _CAUSE_AND_ADVICE_BY_REFUSAL:
            advice = rebuild = restore
        is_ahead, is_early = replica["refusal"] == "ahead", replica["refusal"] == "early"
        source = receiver_status_by_channel(report).get(replica["channel"])
        has_older_log = source.get("source_has_older_log") if source else None
        if replica["refusal"] == "purged" and has_older_log:
            advice = f"if the primary still has them, let it catch up there and come back. Otherwise {advice}"
        refused = build_finding(
            replica_states.PROBLEM_CODE_BY_REPLICA_STATE[state],
            name,
            f"the replica is {how}, and has stopped replicating at {replica['last_seen']}",
            text=f"{name} is {how}: {cause}",
            headline=f"{who} {how}",
            plural=f"are {how} (each because {cause})",
            cause=cause,
            action=_advice_to_rebuild_replica(replica, rebuild) if state == "cut off" else "",
            advice=f"{advice}. {_advice_to_forget_replica(replica)}",
        )
        if is_early and has_older_log is not False:
            yield _advise_to_catch_up(refused, report, replica, advice)
        elif _is_connector(report, replica):
            step = _NEW_SNAPSHOT_TEXT if state == "cut off" or is_ahead or is_early else _MEND_CONNECTOR_TEXT
            yield _advise_connector(refused, replica, step)
        elif is_ahead and (rejoin := _find_rejoin_command(report, replica)):
            advice = f"it is a former source; to make it a replica, run `{rejoin}`"
            yield replace(refused.with_action(rejoin, Effect.CHANGES_ROLE, advice), plural="")
        elif is_ahead or is_early:
            action = _advice_to_rebuild_replica(replica, rebuild)
            yield replace(refused.with_action(action, Effect.ERASES, refused.advice), advice_erases=True)
        else:
            yield replace(refused, advice_erases=replica["refusal"] in _CAUSE_AND_ADVICE_BY_REFUSAL)


def check_cut_off_replicas(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each disconnected replica whose last-read binlog file has since been purged, and is not
    available from the binlog archive either.
    """
    names = build_replica_display_names(report)
    for replica in _list_disconnected_replicas(report):
        if _disconnected_replica_state(report, replica) == "cut off":
            rebuild = _advise_restore(report, replica) or f"rebuild it: `{_seed_command(report, replica)}`"
            found = build_finding(
                ProblemCode.REPLICA_CUT_OFF,
                names.subject_of(replica),
                "it is cut off: the file that it was reading is purged from the relay, so the replica cannot resume",
                # A script that was run once looks like a connector that polls.
                is_mild=replica.get("is_polling", False),
                plural="are cut off",
                cause=f"the replica was last attached at {replica['last_seen']}, and the "
                "relay's binlog files no longer reach back that far",
                # Advise START REPLICA before a rebuild. If the replica had read the purged binlog file to its end, it
                # can still resume.
                action=ProblemCode.REPLICA_AWAY.kind.action,
                advice="on the replica: `START REPLICA`. If that fails with error 1236, the "
                f"replica lacks purged transactions. Then {rebuild}. {_advice_to_forget_replica(replica)}",
            )
            if _is_connector(report, replica):
                found = _advise_connector(
                    found, replica, f"start the connector; after error 1236, {_NEW_SNAPSHOT_TEXT}"
                )
            yield replace(found, effect=Effect.NONE)


def check_disconnected_replicas(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each disconnected replica whose binlog files are still available, so that it could resume.
    The severity is only a warning, unless most replicas are disconnected.
    """
    names = build_replica_display_names(report)
    most, unlisted = _describe_most_replicas_away(report), _describe_silent_member_cause(report)
    for replica in _list_disconnected_replicas(report):
        if _disconnected_replica_state(report, replica) == "cut off":
            continue
        name, left = names.subject_of(replica), replica["seconds_until_cut_off"]
        is_urgent = left is not None and left < NEEDED_FILE_PURGE_WARNING_SECONDS and not replica["is_cut_off"]
        is_polling = replica.get("is_polling", False)
        if is_polling and not is_urgent:
            continue
        soon = f", and {describe_time_until_cut_off(left or 0)}" if is_urgent else ""
        code = ProblemCode.REPLICA_CUT_OFF_SOON if is_urgent else ProblemCode.REPLICA_AWAY
        found = build_finding(
            code,
            name,
            f"it is away{soon}",
            is_mild=is_polling or not most,
            text=f"{name} is away{soon}",
            headline="" if is_polling else most,
            plural="are away" + (f", and {_NEEDED_FILE_PURGED_SOON_TEXT}" if is_urgent else ""),
            cause=f"the replica was last attached at {replica['last_seen']}: it was stopped, "
            f"got an error, or cannot reach the members{unlisted}",
            advice=f"{problem_kinds()[code].advice}. {_advice_to_forget_replica(replica)}",
        )
        if rejoin := _find_rejoin_command(report, replica):
            advice = f"it is a former source; to make it a replica, run `{rejoin}`"
            yield replace(found.with_action(rejoin, Effect.CHANGES_ROLE, advice), plural="")
        elif _is_connector(report, replica):
            down = _name_members(report, "down")
            move = down and f". If it knows only {down}, start that member, or give it another's address"
            yield _advise_connector(found, replica, f"start the connector, or see its log for why it has stopped{move}")
        else:
            yield _add_advice_to_move_replica(found, report, replica)


def _find_instance(report: ClusterHealthReport, replica: SeenReplicaData) -> InstanceData | None:
    source = receiver_status_by_channel(report).get(replica["channel"])
    rows = source.get("instances", ()) if source else ()
    return next((row for row in rows if row["identity"] == replica["uuid"]), None)


def _is_connector(report: ClusterHealthReport, replica: SeenReplicaData) -> bool:
    return is_marked_as_connector(replica) and _find_instance(report, replica) is None


def _advise_connector(found: Finding, replica: SeenReplicaData, action: str) -> Finding:
    """Replace the advice for a database server, whose statements a connector does not have."""
    forget = f"If it is gone for good, or is back under another id: `{_replica_forget_command(replica)}`"
    # A plural of their own keeps connectors from being merged with database servers.
    return replace(found.with_action(action, Effect.NONE, f"{action}. {forget}"), plural=f"{found.plural} (connectors)")


def _name_members(report: ClusterHealthReport, state: str) -> str:
    return " or ".join(row["name"] for row in build_member_table_rows(report) if row["state"] == state)


def _find_rejoin_command(report: ClusterHealthReport, replica: SeenReplicaData) -> str:
    """Return the command for a replica that has been the source since, and so has no channel."""
    row = _find_instance(report, replica)
    if row is None or row["role"] != "former-source" or _is_managed(report, replica):
        return ""
    return add_channel_option_to_commands(format_source_rejoin_command(row["address"]), replica["channel"])


def _add_advice_to_move_replica(found: Finding, report: ClusterHealthReport, replica: SeenReplicaData) -> Finding:
    """Advise first what helps if the replica's member is silent, down or removed, which START REPLICA does not."""
    down, channel, status = _name_members(report, "down"), replica["channel"], report["cluster_status"]
    if not down and (silent := _name_members(report, "no answer")):
        check = f"check the member {silent}, from which the replica may be reading"
        return replace(found, action=check, advice=f"{check}. Otherwise, {found.advice}")
    lost = down or ("a removed member" if status and status.get("removed_members") else "")
    if not lost:
        return found
    if (row := _find_instance(report, replica)) is None:
        if down:
            move = f"if the replica reads from {down}, start that member, or point the replica at another"
            return replace(found, action=move, advice=f"{move}. Otherwise, {found.advice}")
        move = f"If it knows only {lost}, point the replica at another"
        return replace(found, action=f"{found.action}. {move}", advice=f"{found.advice}. {move}")
    command = format_instance_add_command(row["address"]) + ("" if row["may_promote"] else " --no-promote")
    command = add_channel_option_to_commands(command, channel)
    advice = f"if it knows only {lost}, move it: `{command}`. Otherwise, {found.advice}"
    # Clear `plural` so that this problem is not merged with those of other replicas in the output, because each replica
    # needs its own command.
    return replace(found, action=command, advice=advice, plural="")


def _describe_most_replicas_away(report: ClusterHealthReport) -> str:
    """Return a text such as "3 of 4 replicas are away" if most known replicas are disconnected, and otherwise "".

    Replicas that a member has left out of its status reply may be connected, so they are not counted as disconnected.
    """
    status = report["cluster_status"]
    if status is None:
        return ""
    missed = list_missed_replicas(status)
    known = len(missed) + len(status["replicas"])
    count = len(missed) - sum(each["replicas_left_out"] for each in status["members"])
    if count < 2 or 2 * count <= known:
        return ""
    # Replicas that stopped with error 1236 or whose binlog files are purged are reported separately. So leave them out
    # of the number in the text, although they counted towards the majority above.
    count -= sum(_disconnected_replica_state(report, replica) != "away" for replica in missed)
    return f"{max(count, 1)} of {known} replicas {'are' if count > 1 else 'is'} away"


def _describe_silent_member_cause(report: ClusterHealthReport) -> str:
    """Return a sentence to append to the causes of a disconnected replica: it may in fact be connected to a cluster
    member that does not answer status requests. Return "" if there is no such member.
    """
    silent = [row["name"] for row in build_member_table_rows(report) if row["state"] == "no answer"]
    return f". Or the replica is still connected to member {', '.join(silent)}, which gives no answer" if silent else ""


def _replica_forget_command(replica: SeenReplicaData) -> str:
    return f"kingbus replica forget {format_shell_arguments(replica['uuid'], channel=replica['channel'])}"


def _advise_to_catch_up(found: Finding, report: ClusterHealthReport, replica: SeenReplicaData, rebuild: str) -> Finding:
    """Send a reader to the source for what the relay never had. That keeps its data, so it comes before a rebuild."""
    source = receiver_status_by_channel(report).get(replica["channel"])
    address = f" {source['current_addr'] or source['mysql_addr']}" if source else ""
    action = f"point it at the primary{address}, let it catch up there, and then point it at the relay again"
    otherwise = f"{action}. Only if the primary refuses it with error 1236 too,"
    if _is_connector(report, replica):
        return replace(_advise_connector(found, replica, f"{otherwise} {_NEW_SNAPSHOT_TEXT}"), action=action)
    advice = f"{otherwise} {rebuild}. {_advice_to_forget_replica(replica)}"
    return replace(found.with_action(action, Effect.NONE, advice), advice_erases=True)


def _advice_to_forget_replica(replica: SeenReplicaData) -> str:
    return f"If the replica is gone for good, or has a new server_uuid: `{_replica_forget_command(replica)}`"


def _seed_command(report: ClusterHealthReport, replica: SeenReplicaData) -> str:
    """Return the command that rebuilds a replica, with its address if it is recorded."""
    source = receiver_status_by_channel(report).get(replica["channel"])
    command = format_instance_seed_command()
    for row in source.get("instances", ()) if source else ():
        if (row["role"], row["identity"]) == ("replica", replica["uuid"].lower() or None):
            can_clone = not row["identity"].startswith("mariadb")
            command = format_instance_seed_command(row["address"], can_clone=can_clone)
    return add_channel_option_to_commands(command, replica["channel"])


def _is_managed(report: ClusterHealthReport, replica: SeenReplicaData) -> bool:
    source = receiver_status_by_channel(report).get(replica["channel"])
    return source is not None and is_managed(source)


def _advise_restore(report: ClusterHealthReport, replica: SeenReplicaData) -> str:
    """Return how to rebuild a replica where `instance seed` cannot, or "". A managed server is no donor."""
    source = receiver_status_by_channel(report).get(replica["channel"])
    if source is None:
        return ""
    if source.get("by_position"):
        return _REBUILD_WITHOUT_GTIDS_TEXT
    own = replica["uuid"].lower()
    has_donor = any(row["role"] == "replica" and row["identity"] != own for row in source.get("instances", ()))
    return _REBUILD_WITHOUT_DONOR_TEXT if is_managed(source) and not has_donor else ""


def _advice_to_rebuild_replica(replica: SeenReplicaData, rebuild: str) -> str:
    """Return the advice to rebuild a replica that needs purged binlog files, and to run `kingbus replica forget` if its
    server_uuid changes. The old UUID would otherwise be reported as disconnected for a day.
    """
    return f"{rebuild}; if its server_uuid changes: {_replica_forget_command(replica)}"


def _list_disconnected_replicas(report: ClusterHealthReport) -> list[SeenReplicaData]:
    """List the known replicas that are disconnected, except those that kingbus rejected with error
    1236. Replicas whose needed binlog files will be purged soonest come first.
    """
    status = report["cluster_status"]
    found = status["away"] if status else ()
    return sorted((each for each in found if not each.get("refusal")), key=soonest_purge_sort_key)


def check_lagging_replicas(report: ClusterHealthReport) -> Iterator[Finding]:
    """Yield a finding for each connected replica that receives transactions more than `REPLICA_LAG_WARNING_SECONDS`
    after kingbus has received them.
    """
    names, kind = build_replica_display_names(report), ProblemCode.REPLICA_SLOW.kind
    for replica in sorted(list_connected_replicas(report), key=soonest_purge_sort_key):
        if replica_states.state_of_connected_replica(replica) != "lagging":
            continue
        lag = f", {format_duration_rounded_down(replica['lag_seconds'])} behind in receiving"
        left = replica.get("seconds_until_cut_off")
        name = names.subject_of(replica)
        is_urgent = left is not None and left < NEEDED_FILE_PURGE_WARNING_SECONDS
        soon = f", and {describe_time_until_cut_off(left or 0)}" if is_urgent else ""
        yield build_finding(
            ProblemCode.REPLICA_CUT_OFF_SOON if is_urgent else ProblemCode.REPLICA_SLOW,
            name,
            f"it is lagging{lag}{soon}",
            is_mild=is_urgent,
            text=f"{name} is lagging{soon or lag}",
            plural="are lagging"
            + (f", and {_NEEDED_FILE_PURGED_SOON_TEXT}" if is_urgent else " by more than a minute"),
            cause=kind.cause,
            action=kind.action,
            advice=kind.advice,
        )


def _disconnected_replica_state(report: ClusterHealthReport, replica: SeenReplicaData) -> replica_states.ReplicaState:
    return replica_states.state_of_disconnected_replica(replica, report["archive"])
